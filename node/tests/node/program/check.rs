//! `dunlin serve --check`.

use std::fs;
use std::net::TcpListener;

use super::{Home, Ran};

/// Runs the check, and returns its findings that are not `ok`, as `CHECK:CODE` or `CHECK:warning`.
#[track_caller]
fn check(home: &Home, options: &str, code: i32) -> Vec<String> {
    let mut program = home.program();
    program.args(format!("serve --check --json --config {options}").split(' '));
    program.env("SYSTEMD_UNIT_PATH", home.path("units"));
    let ran = Ran::from(program.output().expect("it runs"));
    let told = ran.expect(code).json();
    assert_eq!(told["code"] == "OK", code == 0, "{told}");
    let findings = told["checks"].as_array().expect("a list").iter();
    let findings = findings.filter(|it| it["result"] != "ok").map(|it| {
        let result = it["code"].as_str().or(it["result"].as_str());
        let check = it["check"].as_str().expect("a word");
        format!("{check}:{}", result.expect("a word"))
    });
    // These depend on the machine.
    let own = ["buffers:warning", "sync:warning", "room:warning"];
    findings.filter(|it| !own.contains(&&**it)).collect()
}

const CONFIG: &str = "id = 1\ndata = 'new/data'\nlisten = '0.0.0.0:0'\n\
    [cluster]\nname = 'test'\nfounders = [{ id = 1, address = '192.0.2.1:7400' }]\n\
    [tls]\nca = 'ca.pem'\ncert = 'node-1.pem'\nkey = 'node-1-key.pem'\n\
    [http]\nlisten = '0.0.0.0:0'\n";

#[test]
fn the_check_finds_each_mistake_of_a_new_node_and_creates_nothing() {
    let home = Home::new();
    for line in [
        "authority",
        "authority --out other",
        "node 1 --hosts 192.0.2.1",
        "node 1 --hosts 192.0.2.9 --days 5 --out soon",
        "node 2",
    ] {
        home.dunlin(&format!("certificate {line}")).expect(0);
    }
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = format!("[http]\nlisten = '{}'", taken.local_addr().expect("bound"));
    let (http, wrong) = ("[http]\nlisten = '0.0.0.0:0'", "certificate:INVALID_CONFIG");
    for (old, new, code, expected) in [
        ("", "", 0, ""),
        (
            "'node-1",
            "'soon/node-1",
            0,
            "certificate:warning names:warning",
        ),
        ("'node-1", "'node-2", 2, wrong),
        ("'node-1-key", "'soon/node-1-key", 2, wrong),
        ("'ca.pem", "'other/ca.pem", 2, wrong),
        ("'ca.pem", "'none.pem", 2, wrong),
        ("'new/data", "'ca.pem/data", 1, "directory:LOCAL"),
        ("{ id = 1", "{ id = 2", 2, "format:INVALID_CONFIG"),
        (http, &taken, 1, "port:ADDRESS_IN_USE"),
        ("[http]", "[http]\ntls = false", 0, "settings:warning"),
        (
            "[http]",
            "[http]\nmemory_bytes = '1TiB'",
            0,
            "memory:warning",
        ),
    ] {
        fs::write(home.path("node.toml"), CONFIG.replace(old, new)).expect("written");
        assert_eq!(check(&home, "node.toml", code).join(" "), expected, "{new}");
    }
    assert!(!home.path("new").exists());
    for (old, new, told) in [
        ("'node-1", "'node-2", "is not for node 1"),
        (
            "'node-1-key",
            "'soon/node-1-key",
            "does not belong to the key",
        ),
        ("'ca.pem", "'other/ca.pem", "is not issued by the CA"),
    ] {
        fs::write(home.path("node.toml"), CONFIG.replace(old, new)).expect("written");
        let ran = home.dunlin("serve --check --config node.toml").expect(2);
        assert!(ran.text().contains(told), "{}", ran.text());
    }
    let missing = home.dunlin("serve --check --json --config none");
    assert_eq!(missing.expect(2).json()["code"], "INVALID_CONFIG");
}

#[test]
fn the_check_knows_a_node_that_runs_and_data_that_do_not_fit() {
    let home = Home::new();
    let dev = home.dev(1);
    let port = "port:ADDRESS_IN_USE";
    let in_use = ["lock:DATA_DIR_IN_USE", port, port, port, port];
    assert_eq!(check(&home, "d/n1/config.toml", 1), in_use);
    assert!(check(&home, "d/n1/config.toml --running", 0).is_empty());
    home.dunlin("put a 1").expect(0);
    dev.stop();

    // Another test may have taken the ports by now.
    let text = fs::read_to_string(home.path("d/n1/config.toml")).expect("there");
    let mut config: toml::Table = text.parse().expect("TOML");
    config.retain(|name, _| !["http", "s3", "redis"].contains(&name));
    config["listen"] = "127.0.0.1:0".into();
    fs::write(home.path("d/n1/own.toml"), config.to_string()).expect("written");
    config["cluster"]["name"] = "other".into();
    fs::write(home.path("d/n1/other.toml"), config.to_string()).expect("written");
    let files = || {
        let files = dunlin_node::data_directory::own_files(&home.path("d/n1/data"));
        let changed = |file| (fs::metadata(&file).and_then(|it| it.modified()).ok(), file);
        Vec::from_iter(files.expect("readable").into_iter().map(changed))
    };
    let before = files();
    assert!(check(&home, "d/n1/own.toml", 0).is_empty());
    assert_eq!(
        check(&home, "d/n1/other.toml", 1),
        ["format:IDENTITY_MISMATCH"]
    );
    assert_eq!(files(), before);
    fs::remove_file(home.path("d/n1/data/CLOCK")).expect("ours");
    assert_eq!(check(&home, "d/n1/own.toml", 8), ["format:CORRUPTION"]);
}

#[test]
fn the_check_applies_the_sandbox_of_the_installed_service() {
    let home = Home::new();
    home.dunlin("certificate authority").expect(0);
    home.dunlin("certificate node 1 --hosts 192.0.2.1")
        .expect(0);
    fs::write(home.path("node.toml"), CONFIG).expect("written");
    fs::create_dir_all(home.path("units/dunlin.service.d")).expect("created");
    let unit = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../packaging/deb/dunlin.service"
    );
    fs::copy(unit, home.path("units/dunlin.service")).expect("copied");
    let here = home.path("").display().to_string();
    let visible = "[Service]\nPrivateTmp=no\nProtectHome=no\nEnvironmentFile=\n";
    let ours = format!("{visible}EnvironmentFile=-{here}default\n");
    let default = format!("#DUNLIN_CONFIG=/a\nDUNLIN_CONFIG={here}node.toml\n");
    fs::write(home.path("default"), default).expect("written");
    let writable = format!("{ours}ReadWritePaths={here}\n");
    for (drop_in, code, expected) in [
        (writable.clone(), 0, ""),
        (ours, 1, "sandbox:LOCAL sandbox:warning"),
        (
            format!("{visible}Environment=DUNLIN_CONFIG={here}second.toml\n"),
            0,
            "sandbox:warning sandbox:warning",
        ),
        (
            format!("{writable}InaccessiblePaths={here}ca.pem"),
            1,
            "sandbox:LOCAL",
        ),
        // The service starts with another configuration.
        (visible.to_owned(), 0, "sandbox:warning sandbox:warning"),
    ] {
        fs::write(home.path("units/dunlin.service.d/override.conf"), &drop_in).expect("written");
        let found = check(&home, "node.toml", code).join(" ");
        assert_eq!(found, expected, "{drop_in}");
    }
}
