//! Files work however they were saved, the wrong file is refused, and names stay text.

use std::fs::{self, File};

use super::{Home, Ran};

/// Returns a text as Windows saves it: in UTF-8 with a byte order mark, and in UTF-16.
fn saved(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into_bytes(), wide]
}

fn with_stdin(home: &Home, line: &str, file: &str) -> Ran {
    let mut command = home.program();
    command.stdin(File::open(home.path(file)).expect("there"));
    command
        .args(line.split(' '))
        .output()
        .expect("it runs")
        .into()
}

#[test]
fn files_from_windows_work_like_clean_ones() {
    let home = Home::new();
    let dev = home.dev(1);
    for form in 0..2 {
        let save = |name: &str, text: &str| {
            fs::write(home.path(name), &saved(text)[form]).expect("written");
        };
        let read = |name: &str| fs::read_to_string(home.path(name)).expect(name);
        save("script", "put a \\\n  ä\n\n# it's done\nget a\n");
        let ran = with_stdin(&home, "shell", "script").expect(0);
        assert!(ran.text().ends_with("\nä"), "{:?}", ran.text());

        save("items", "{\"op\": \"get\", \"key\": \"a\"}\n");
        assert_eq!(home.dunlin("batch items").expect(0).json()["value"], "ä");

        save("ca.pem", &read("d/ca.pem"));
        save("ca-key.pem", &read("d/ca-key.pem"));
        home.dunlin(&format!("certificate client c{form}"))
            .expect(0);
        save("cert.pem", &read(&format!("c{form}.pem")));
        save("key.pem", &read(&format!("c{form}-key.pem")));
        let context = dunlin_client::Context::load(home.path("d/context.toml")).expect("usable");
        let files = "ca = 'ca.pem'\ncert = 'cert.pem'\nkey = 'key.pem'\n";
        save("context", &format!("{files}nodes = {:?}\n", context.nodes));
        assert_eq!(home.dunlin("get a --context context").expect(0).text(), "ä");
    }
    dev.stop();

    for name in ["d/n1/config.toml", "d/n1/cert.pem", "d/n1/key.pem"] {
        let text = fs::read_to_string(home.path(name)).expect(name);
        // Another test may have taken the port of HTTP by now.
        let [_, wide] = saved(text.split("[http]").next().expect("a first part"));
        fs::write(home.path(name), wide).expect("written");
    }
    // The node starts, and stops because its stdin has ended.
    home.dunlin("serve --stop-with-stdin --config d/n1/config.toml --listen 127.0.0.1:0")
        .expect(0);
}

#[test]
fn an_endless_file_is_refused_by_its_name() {
    let home = Home::new();
    let dev = home.dev(1);
    std::os::unix::fs::symlink("/dev/zero", home.path("ca.pem")).expect("linked");
    for (line, file, limit) in [
        ("serve --config /dev/zero", "/dev/zero", "4 MiB"),
        ("status --context /dev/zero", "/dev/zero", "4 MiB"),
        (
            "node join /dev/zero --address 127.0.0.1:1",
            "/dev/zero",
            "4 MiB",
        ),
        ("node join - --address 127.0.0.1:1", "`-`", "4 MiB"),
        ("certificate client", "ca.pem", "4 MiB"),
        ("batch /dev/zero", "/dev/zero", "8388608 bytes"),
        ("shell", "stdin", "16777216 bytes"),
    ] {
        let ran = with_stdin(&home, line, "ca.pem");
        assert!(matches!(ran.code, Some(1 | 2)), "{line}: {}", ran.err);
        assert!(
            ran.err.contains(file) && ran.err.contains(limit),
            "{}",
            ran.err
        );
    }
    dev.stop();
}

#[test]
fn what_has_no_effect_gets_a_note() {
    let home = Home::new();
    for (line, note) in [
        ("bench incr --value-size 5", Some("--value-size")),
        ("bench get --stored --value-size 5", Some("--value-size")),
        ("bench put --hot --keys 5", Some("--keys")),
        ("bench get --value-size 5 --keys 5", None),
        ("scan --start b --end a", Some("before --end")),
        ("scan --start a --end a", Some("before --end")),
        ("scan user: --end 5", Some("--end is a whole key")),
        ("scan a: --start b", Some("--start is a whole key")),
        ("scan b --start a --end c", None),
        ("scan b --start b1 --end b2", None),
    ] {
        // Notes come before the command looks for its cluster.
        let err = home.dunlin(&format!("{line} --context none")).err;
        let found = err.lines().find(|line| line.starts_with("note:"));
        assert_eq!(found.is_some(), note.is_some(), "{line}: {err}");
        assert!(note.is_none_or(|note| err.contains(note)), "{line}: {err}");
    }
    for (storage, warns) in [
        ("sync_interval_millis = 50", true),
        ("sync_interval_millis = 50, sync = 'never'", true),
        ("sync_interval_millis = 50, sync = 'interval'", false),
        ("", false),
    ] {
        let config = format!(
            "id = 1\ndata = 'data'\nstorage = {{ {storage} }}\n\
             cluster = {{ name = 'c', founders = [{{ id = 1, address = '127.0.0.1:1' }}] }}\n\
             tls = {{ ca = 'none', cert = 'none', key = 'none' }}\n"
        );
        fs::write(home.path("node.toml"), config).expect("written");
        let err = home.serve_until_it_ends("node.toml").err;
        assert_eq!(err.contains("has no effect"), warns, "{storage}: {err}");
    }
}

#[test]
fn a_copy_that_cannot_succeed_is_not_simply_to_be_repeated() {
    let home = Home::new();
    let dev = home.dev(1);
    let err = home.dunlin("cp dunlin://default/none file").expect(3).err;
    assert!(err.contains("Remove the cause"), "{err}");
    dev.stop();
}

#[test]
fn spaces_separate_hosts() {
    let home = Home::new();
    home.dunlin("certificate authority").expect(0);
    let issue = |id, hosts| home.run(["certificate", "node", id, "--hosts", hosts]);
    let ran = issue("1", "a b, [::2]:7480\n*.c").expect(0);
    assert!(!ran.err.contains("no effect"), "{}", ran.err);
    let pem = fs::read_to_string(home.path("node-1.pem")).expect("there");
    let hosts = dunlin_node::transport::tls::hosts_of(&pem).expect("valid");
    for host in ["a", "b", "::2", "*.c"] {
        assert!(hosts.iter().any(|found| found == host), "{hosts:?}");
    }
    let ran = issue("2", "https://a").expect(0);
    assert!(ran.err.contains("`https://a` in --hosts"), "{}", ran.err);
}

#[test]
fn names_stay_text() {
    let home = Home::new();
    let dev = home.dev(1);
    let name = "a\x1b[2J\u{9b}\r\u{202e}";
    let is_text = |ran: &Ran| {
        let all = format!("{}{}", ran.text(), ran.err);
        assert!(
            !all.contains(['\x1b', '\u{9b}', '\r', '\u{202e}']),
            "{all:?}"
        );
    };
    let zone = format!("{name}\nb");
    is_text(
        &home
            .run(["node", "set", "1", "--zone", &zone, "--yes"])
            .expect(0),
    );
    for line in ["status", "ring"] {
        let ran = home.dunlin(line);
        is_text(&ran);
        assert!(
            ran.text().contains(r"a\u{1b}[2J\u{9b}\r\u{202e}\nb"),
            "{}",
            ran.text()
        );
    }
    is_text(&home.run(["get", "k", "--keyspace", name]));
    is_text(&home.run(["token", "revoke", name]).expect(3));
    is_text(&home.run(["cp", name, "dunlin://default/k"]).expect(1));
    home.run(["put", name, name, "--attr", "a=\u{9b}"])
        .expect(0);
    let found = home.run(["get", name, "--json"]).expect(0);
    is_text(&found);
    assert_eq!(found.json()["value"], name);
    let listed = home.dunlin("scan --json").expect(0);
    is_text(&listed);
    assert_eq!(listed.json()["entries"][0]["key"], name);
    dev.stop();
}
