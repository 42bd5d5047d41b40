//! `dunlin backup schedule`.

use std::fs;
use std::time::Instant;

use serde_json::Value;

use crate::program::Home;
use crate::program::settings::until;

#[test]
fn changing_a_schedule_keeps_the_options_that_are_not_given() {
    let home = Home::new();
    let dev = home.dev(1);
    let check = |options: &str, expected: &str| {
        let line = format!("backup schedule saved --no-wait {options}");
        let err = home.dunlin(&line).expect(0).err;
        assert!(err.contains(&format!("options: {expected}\n")), "{err}");
    };
    let rest = "--keyspace default --hold-transactions --rate 9000000";
    let all = format!("--every 10m --keep 1h --keep-last 30 {rest}");
    check(&all, &all);
    check("--keep 2h", &all.replace("1h", "2h"));
    check("--keep-last 0", &format!("--every 10m --keep 2h {rest}"));
    home.dunlin("backup schedule saved --keep 0").expect(2);
    home.dunlin("backup schedule saved --replace").expect(2);
    let listed = home.dunlin("backup schedule --json").expect(0).json();
    assert_eq!(listed["schedules"][0]["every_millis"], 600_000);
    assert_eq!(listed["schedules"][0]["hold_transactions"], true);
    check("--replace --keep-daily 3", "--every 1h --keep-daily 3");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn scheduled_backups_are_pruned_and_outlive_the_node_that_makes_them() {
    let home = Home::new();
    let dev = home.dev(3);
    let refused = |line: &str, code, part: &str| {
        let err = home
            .dunlin(&format!("backup schedule {line}"))
            .expect(code)
            .err;
        assert!(err.contains(part), "{line}: {err}");
    };
    refused("saved", 2, "which runs to keep");
    refused("saved --keep 1d --every 2d", 2, "10s to 1d");
    refused("saved --keep 1d --keyspace typo", 7, "`typo`");
    refused("saved --off", 3, "has no schedule");
    for line in [
        "put a 1",
        "backup keygen key",
        "backup schedule saved --every 10s --keep-last 1 --identity key",
    ] {
        home.dunlin(line).expect(0);
    }
    refused("saved --keep 1d", 2, "are encrypted");
    refused("saved/../saved --keep 1d", 2, "under the name");
    let listed = || home.dunlin("backup schedule --json").expect(0);
    assert!(!listed().text().contains("AGE-SECRET"));
    let schedule = || listed().json()["schedules"][0].take();
    assert_eq!(schedule()["nodes"], Value::from([1, 2, 3]));

    let mut runner = None;
    until(|| {
        runner = schedule()["running_on"].as_u64();
        runner.is_some()
    });
    dev.kill(runner.expect("it runs") as usize - 1);
    home.dunlin("put b 2").expect(0);
    #[expect(
        clippy::disallowed_methods,
        reason = "it orders the put and the run, and sets no limit"
    )]
    let written = Instant::now();
    until(|| {
        let since = written.elapsed().as_millis() as u64;
        schedule()["complete_age_millis"]
            .as_u64()
            .is_some_and(|age| age < since)
    });
    let runs = || {
        home.dunlin("backup list saved --identity key --json")
            .expect(0)
            .json()
    };
    until(|| runs()["count"] == 1);
    let restore = "restore saved --identity key --keyspace default --as copy --yes";
    until(|| home.dunlin(restore).code == Some(0));
    home.dunlin("get b --keyspace copy").expect(0);

    // A folder that is not mounted looks like this.
    fs::rename(home.path("saved"), home.path("away")).expect("it is moved");
    fs::create_dir_all(home.path("saved")).expect("it is made");
    until(|| home.dunlin("status").text().contains("failed: "));
    home.dunlin("backup schedule away/../saved --off").expect(0);
    let log = |node| fs::read_to_string(home.path(&format!("d/n{node}/log"))).expect("it is there");
    let logs = [1, 2, 3].map(log).concat();
    for action in ["\"backup.schedule\"", "\"backup.unschedule\""] {
        assert_eq!(
            logs.lines()
                .filter(|it| it.contains(action) && it.contains("is done"))
                .count(),
            1,
            "{action}"
        );
    }
    assert_eq!(listed().json()["schedules"], Value::Array(Vec::new()));
    dev.stop();
}
