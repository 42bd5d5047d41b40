//! Renders a sample and checks what matters, without a browser.

use std::time::Duration;

use super::{Fate, Note, Operation, Timeline, Trouble};

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn operation(
    client: &str,
    began: u64,
    ended: Option<u64>,
    asked: &str,
    answered: &str,
) -> Operation {
    Operation {
        began: at(began),
        client: client.to_owned(),
        key: "profile".to_owned(),
        asked: asked.to_owned(),
        answered: answered.to_owned(),
        fate: if ended.is_some() {
            Fate::Done
        } else {
            Fate::Unfinished
        },
        ended: ended.map(at),
    }
}

fn sample() -> Timeline {
    let contradiction = vec![
        operation("alice", 100, Some(140), "write \"blue\"", "done"),
        operation("bob", 900, Some(912), "read", "\"red\""),
    ];
    Timeline {
        title: "profiles_are_kept, seed 42".to_owned(),
        failure: "alice wrote \"blue\", and later bob read \"red\"\nThis breaks a promise"
            .to_owned(),
        repeat: "DUNLIN_SEED=42 cargo test profiles_are_kept".to_owned(),
        length: at(2000),
        nodes: vec!["node 1".to_owned(), "node 2".to_owned()],
        clients: vec!["alice".to_owned()],
        operations: vec![
            contradiction[0].clone(),
            operation("carol", 1500, None, "read", "no answer"),
        ],
        faults: vec![Trouble {
            began: at(120),
            ended: None,
            what: "node 2 is cut off from node 1".to_owned(),
            lanes: vec!["node 2".to_owned()],
        }],
        notes: vec![Note {
            at: at(1000),
            text: "the network has healed".to_owned(),
        }],
        contradiction,
    }
}

/// Returns the data that the script generates.
fn data(page: &str) -> serde_json::Value {
    let (_, rest) = page.split_once("id=\"data\">").expect("the page has data");
    let (data, _) = rest.split_once("</script>").expect("the data ends");
    serde_json::from_str(data).expect("the data is JSON")
}

#[test]
fn the_page_says_what_went_wrong_before_anything_else() {
    let page = sample().html();
    let place = |text: &str| {
        page.find(text)
            .unwrap_or_else(|| panic!("{text} is missing"))
    };
    let order = [
        "<h1>alice wrote &quot;blue&quot;, and later bob read &quot;red&quot;</h1>",
        "DUNLIN_SEED=42 cargo test profiles_are_kept",
        "These calls contradict each other",
        "<p class=\"meanwhile\">",
        "<li>node 2 is cut off from node 1</li>",
        "The whole run",
        "What happened to the cluster",
        "the network has healed</td>",
    ];
    assert!(order.map(place).is_sorted(), "{page}");
    for outside in ["http:", "https:", "src=", "href=", "@import", "url("] {
        assert!(
            !page.contains(outside),
            "the page needs nothing else: {outside}"
        );
    }
}

#[test]
fn the_data_names_every_lane_and_marks_the_contradiction() {
    let data = data(&sample().html());
    let names = ["node 1", "node 2", "alice", "bob", "carol"];
    assert_eq!(data["lanes"], serde_json::json!(names));
    assert_eq!(data["nodes"], 2);
    let operations = data["operations"].as_array().expect("a list");
    let marked: Vec<_> = operations.iter().map(|o| (&o[0], &o[3], &o[7])).collect();
    let expected = serde_json::json!([[2, 140, 1], [3, 912, 1], [4, null, 0]]);
    assert_eq!(serde_json::json!(marked), expected);
}

#[test]
fn everything_from_the_run_is_escaped() {
    let evil = "</script><script>alert('&\"')</script>";
    let mut timeline = sample();
    let call = &mut timeline.contradiction[0];
    for text in [
        &mut timeline.title,
        &mut timeline.failure,
        &mut timeline.repeat,
        &mut timeline.nodes[0],
        &mut timeline.faults[0].what,
        &mut timeline.notes[0].text,
        &mut call.client,
        &mut call.key,
        &mut call.asked,
        &mut call.answered,
    ] {
        text.push_str(evil);
    }
    let page = timeline.html();
    assert!(!page.contains("<script>alert"), "{page}");
    assert_eq!(page.matches("</script>").count(), 2);
    assert_eq!(data(&page)["nodes"], 2);
}

#[test]
fn a_run_without_anything_has_a_page_too() {
    let page = Timeline::default().html();
    assert!(!page.contains("contradict each other"));
    assert_eq!(data(&page)["operations"], serde_json::json!([]));
}
