//! `dunlin top`.

use serde_json::Value;

use super::Home;
use super::terminal::Terminal;

#[test]
#[ignore = "long"]
fn top_shows_the_hottest_keys_of_all_nodes() {
    let home = Home::new();
    let dev = home.dev(3);
    for wrong in ["--limit 0", "--limit 101", "--interval 1ms"] {
        home.dunlin(&format!("top {wrong}")).expect(2);
    }
    let unknown = home.dunlin("top --keyspace nothing");
    assert!(unknown.err.contains("UNKNOWN_KEYSPACE"), "{}", unknown.err);

    let mut terminal = Terminal::open(&home, "top --interval 100ms");
    terminal.await_parts(&["\x1b[H", "3 nodes"]);
    let long = format!("\u{1b}{}", "é".repeat(150));
    let script = format!("put hot 1\nput {long} 1\n{}", "get hot\n".repeat(3));
    // A key is forgotten after 5 s at the earliest, so the same process asks.
    let after_load = |top: &str| {
        let ran = home.pipe(&format!("{script}{top} --keyspace default\n"), "shell");
        ran.expect(0).text().to_owned()
    };
    let text = after_load("top");
    assert!(
        text.contains("default   hot\n") && text.contains("é... (301 bytes)"),
        "{text}"
    );
    assert!(
        text.contains("\\u{1b}é") && !text.contains("\x1bé..."),
        "{text}"
    );
    terminal.await_parts(&["KEY", "default   hot"]);
    terminal.press("\x03");
    assert!(terminal.child.wait().expect("it ends").success());

    let text = after_load("top --json");
    let shown: Value =
        serde_json::from_str(&text[text.find('{').expect("an object")..]).expect("JSON");
    let keys = shown["keys"].as_array().expect("a list");
    let at = |key: &str| keys.iter().position(|it| it["key"] == key).expect(&text);
    assert!(at("hot") < at(&long[..255]), "{shown}");
    let (hot, cut) = (&keys[at("hot")], &keys[at(&long[..255])]);
    assert!(hot["reads_per_second"].as_f64() > Some(0.0), "{shown}");
    assert!(hot["max_micros"].as_u64() > Some(0), "{shown}");
    let mut partitions = shown["partitions"].as_array().expect("a list").iter();
    assert!(partitions.any(|it| it["partition"] == hot["partition"]));
    assert!(cut["truncated"] == true && cut["key_bytes"] == 301, "{cut}");

    dev.kill(2);
    let shown = home.dunlin("top --json --timeout 1s").expect(0).json();
    assert_eq!(shown["silent_nodes"].as_array().map(Vec::len), Some(1));
}
