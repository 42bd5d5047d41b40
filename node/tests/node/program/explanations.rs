//! The command line explains itself: its commands, its columns, and settings that cannot be met.

use super::Home;

#[test]
fn help_lists_the_commands_in_small_groups() {
    let help = Home::new().dunlin("--help").expect(0);
    let (commands, options) = help.text().split_once("\nOptions:").expect("options");
    let groups: Vec<_> = commands.split("\n\n").skip(2).collect();
    assert!(
        groups.iter().all(|it| it.lines().count() < 15),
        "{commands}"
    );
    // A new command lands here until it is given a group.
    let others = groups.last().expect("a group").lines().skip(1);
    let others = Vec::from_iter(others.filter_map(|it| it.split_whitespace().next()));
    assert_eq!(others, ["completions", "manual", "help"]);
    assert!(options.contains("--keyspace") && options.contains("Exit codes:"));
}

#[test]
fn status_explains_its_columns_and_missing_nodes_get_a_warning() {
    let home = Home::new();
    let dev = home.dev(1);
    for (command, is_warned) in [
        ("keyspace create k --replicas 5", true),
        ("keyspace alter k --replicas 1", false),
        ("status", false),
        ("keyspace alter k --replicas 5", true),
        ("status", true),
    ] {
        let err = home.dunlin(command).expect(0).err;
        assert_eq!(err.contains("warning: `k` wants"), is_warned, "{err}");
    }
    let [status, help] = ["status", "status --help"].map(|it| home.dunlin(it).expect(0));
    let is_head = |line: &&str| line.starts_with("NODE ") || line.starts_with("KEYSPACE ");
    let heads = status.text().lines().filter(is_head);
    for column in heads.flat_map(|it| it.split("  ")).map(str::trim) {
        let row = format!("\n  {column}  ");
        assert!(column.is_empty() || help.text().contains(&row), "{column}");
    }
    assert!(status.err.contains("FRESH: "), "{}", status.err);
    dev.stop();
}

#[test]
fn rules_and_settings_that_can_never_match_get_a_warning() {
    let home = Home::new();
    let dev = home.dev(1);
    for (command, warning, typo, right) in [
        ("token create {} --read", "no keyspace", "dfault", "default"),
        (
            "context create {} --read",
            "no keyspace",
            "dfault",
            "default",
        ),
        (
            "keyspace create {} --max-value",
            "no effect",
            "3GiB",
            "2GiB",
        ),
        (
            "keyspace alter default --max-value",
            "no effect",
            "3GiB",
            "1KiB",
        ),
        ("cluster set s3.domain", "IP address", "10.0.0.1", "s3.test"),
    ] {
        for (name, value) in [("a", typo), ("b", right)] {
            let command = format!("{} {value}", command.replace("{}", name));
            let err = home.dunlin(&command).expect(0).err;
            assert_eq!(err.contains(warning), value == typo, "{command}: {err}");
        }
    }
    dev.stop();
}
