//! A dev cluster whose regions are far apart.

use std::fs;

use super::Home;
use super::metrics::scrape;

#[test]
#[ignore = "long"]
fn nodes_of_other_regions_are_as_far_as_wan_says() {
    let home = Home::new();
    for (line, why) in [
        ("dev --port auto --wan 200ms", "--regions"),
        (
            "dev --port auto --regions eu-west-1,mars --wan aws",
            "`mars`",
        ),
    ] {
        let refused = home.dunlin(&format!("{line} --json")).json();
        assert!(refused["message"].to_string().contains(why), "{refused}");
    }

    let options = ["--regions", "a,a,b", "--wan", "200ms"];
    let dev = home.dev_with("d", 3, &options);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    let context: toml::Table = context.parse().expect("it is TOML");
    let first = context["nodes"][0].as_str().expect("an address");
    home.dunlin("put a 1 --level all").expect(0);
    let status = home.dunlin(&format!("status --json --at {first}"));
    let far = &status.expect(0).json()["members"][2];
    assert!(far["round_trip_micros"].as_u64() >= Some(200_000), "{far}");
    let metrics = scrape(&home, 0);
    let name = "dunlin_peer_region_sent_bytes_total";
    let counted = Vec::from_iter(metrics.lines().filter(|line| line.starts_with(name)));
    let is_counted = |line: &str| line.contains("region=\"b\"") && !line.ends_with(" 0.0");
    assert!(counted.len() == 1 && is_counted(counted[0]), "{counted:?}");
    dev.stop();
}
