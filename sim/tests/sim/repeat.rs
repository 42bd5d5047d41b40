//! What a user needs to repeat a failure.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_sim::{Cluster, Faults, Result};

/// Returns what each seed did, in detail.
fn stories() -> BTreeMap<u64, Vec<String>> {
    let all = Mutex::new(BTreeMap::new());
    let cluster = Cluster::new(3).seeds(0..2).faults(Faults::random());
    cluster.run(async |net| {
        let seed = net.random();
        let tasks = net.spawn_each(2, |number| {
            let net = net.clone();
            async move {
                let mut story = Vec::new();
                for round in 0..8 {
                    let Ok(client) = net.client().await else {
                        story.push(format!("{:?} nobody answers", net.elapsed()));
                        continue;
                    };
                    let put = client.put("key", format!("{number} {round}")).await;
                    let sum = client.increment("sum", 1).await;
                    story.push(format!("{:?} {put:?} {sum:?}", net.elapsed()));
                    net.sleep(Duration::from_millis(net.random() % 500)).await;
                }
                Ok::<_, dunlin_sim::Error>(story)
            }
        });
        let story = tasks.join().await?.concat();
        all.lock().expect("no panic").insert(seed, story);
        Ok(())
    });
    all.into_inner().expect("no panic")
}

#[test]
fn a_seed_gives_the_same_run() {
    let (first, second) = (stories(), stories());
    assert_eq!(first.len(), 2);
    for (one, other) in first.values().zip(second.values()) {
        assert_eq!(one, other);
    }
}

#[tokio::test]
async fn a_test_of_tokio_says_why_it_fails() {
    let result = Cluster::new(1)
        .seeds(0..1)
        .try_run(async |_| Err("no pens".into()));
    let failure = result.expect_err("it always fails");
    assert!(failure.why.contains("no pens"), "{failure}");
}

#[test]
fn a_failure_that_does_not_repeat_says_so() {
    let is_first = AtomicBool::new(true);
    let result = Cluster::new(1).seeds(0..1).try_run(async |_| -> Result {
        assert!(!is_first.swap(false, Ordering::Relaxed), "bad luck");
        Ok(())
    });
    let failure = result.expect_err("the first run fails").to_string();
    assert!(failure.contains("bad luck"), "{failure}");
    assert!(failure.contains("passed when it ran again"), "{failure}");
}

/// Returns what many users of one client were told, and when. They begin at the same moment, so
/// whatever chooses between them must not be random.
fn crowd(seed: u64) -> Vec<String> {
    let all = Mutex::new(Vec::new());
    let cluster = Cluster::new(5).seeds(seed..seed + 1);
    cluster.faults(Faults::random()).run(async |net| {
        let client = net.client().await?;
        let users = net.spawn_each(16, |number| {
            let (client, net) = (client.clone(), net.clone());
            async move {
                let own = client.put(format!("of {number}"), number).await;
                let sum = client.increment("sum", 1).await;
                let pens = client.update("pens", |pens: Option<i64>| Some(pens.unwrap_or(0) + 1));
                let story = format!("{own:?} {sum:?} {:?} {:?}", pens.await, net.elapsed());
                Ok::<_, dunlin_sim::Error>(story)
            }
        });
        *all.lock().expect("no panic") = users.join().await?;
        Ok(())
    });
    all.into_inner().expect("no panic")
}

#[test]
#[ignore = "long"]
fn a_crowd_is_served_in_the_same_order() {
    for seed in 0..4 {
        assert_eq!(crowd(seed), crowd(seed), "seed {seed}");
    }
}
