//! Hash edits as typed commands, and as compare-and-sets below cluster version 4.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Setting, Status};
use dunlin_sim::Cluster;

use crate::{ask, check, connect, simulate};

const EDITS: &str = "
    HDEL h a => :0
    HSET h b 1 a 2 b 3 => :2
    EXPIRE h 100 => :1
    HMSET h a 4 c 007 => +OK
    HSETNX h a 5 => :0
    HSETNX h d 9223372036854775807 => :1
    HINCRBY h a -6 => :-2
    HINCRBY h c 1 => -ERR hash value is not an integer
    HINCRBY h d 1 => -ERR increment or decrement would overflow
    HDEL h d x c d => :2
    HMGET h a b c => [-2 3 nil]
    TTL h => :100
    INCR h => -WRONGTYPE..
    HDEL h a b => :2
    EXISTS h => :0
    HINCRBY h a 0 => :0
    TTL h => :-1
    SET s 1 => +OK
    HSET s a 1 => -WRONGTYPE..
    HDEL s a => -WRONGTYPE..";

#[test]
fn an_edit_has_the_same_reply_at_each_version_and_is_one_request_from_version_4() {
    for version in [3, 4] {
        let cluster = Cluster::new(3).version(version).steady().seeds(0..1);
        cluster.run(async move |net| {
            let client = net.client().await?;
            let redis = &mut connect(&client, |_| ());
            check(redis, EDITS).await;

            let refusal = client.append("h", "x").await.expect_err("it is a hash");
            assert_eq!(refusal.status(), Status::InvalidArgument, "{refusal}");
            let impossible = client.append("s", "x").if_absent().if_present().await;
            assert_eq!(
                impossible.map_err(|it| it.status()),
                Err(Status::PreconditionFailed)
            );
            check(redis, "HGET h a => 0").await;

            let before = client.attempts_sent();
            check(
                redis,
                "HSET h a 1 => :0\nHINCRBY h a 1 => :2\nHDEL h a => :1",
            )
            .await;
            assert_eq!(
                client.attempts_sent() - before,
                if version == 4 { 3 } else { 6 }
            );
            Ok(())
        });
    }
}

#[test]
fn a_hash_shrinks_beyond_a_limit_and_never_grows() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |_| ());
        check(redis, "HSET h a 0123456789 b 0123456789 c 1 => :3").await;
        client
            .alter_keyspace("default", &[Setting::MaxValueLen(20)])
            .await?;
        let table = "
            HSET h d 1 => -ERR VALUE_TOO_LARGE..
            HDEL h a => :1
            HSETNX h d 0123456789 => -ERR VALUE_TOO_LARGE..
            HKEYS h => [b c]";
        check(redis, table).await;
        Ok(())
    });
}

#[test]
fn a_retry_learns_its_result_after_the_proposer_has_crashed() {
    Cluster::new(3).steady().seeds(0..2).run(async |net| {
        let client = net.client().await?;
        for (node, command) in (1..=3).flat_map(|it| [(it, "HINCRBY h a 1"), (it, "INCR n")]) {
            let callers = net.spawn_each(24, |_| {
                let mut redis = connect(&client, |_| ());
                async move {
                    let mut replies = Vec::new();
                    for _ in 0..10 {
                        replies.push(ask(&mut redis, command).await);
                    }
                    Ok::<_, dunlin_client::Error>(replies)
                }
            });
            net.sleep(Duration::from_micros(10_000 + net.random() % 5_000))
                .await;
            net.crash(node);
            let replies = callers.join().await?.concat();
            let sums = BTreeSet::from_iter(replies.iter().filter_map(|it| it.strip_prefix(':')));
            assert_eq!(sums.len(), 240, "{replies:?}");
            net.restart(node);
            net.healed().await;
        }
        check(
            &mut connect(&client, |_| ()),
            "HGET h a => 720\nGET n => 720",
        )
        .await;
        Ok(())
    });
}

#[test]
fn a_compare_and_set_succeeds_beside_increments() {
    simulate(3, async |net, client| {
        let began = tokio::time::Instant::now();
        let callers = net.spawn_each(9, |number| {
            let mut redis = connect(&client, |_| ());
            let command = if number == 0 { "GETSET n 0" } else { "INCR n" };
            async move {
                let mut count = 0;
                while began.elapsed() < Duration::from_secs(1) {
                    let reply = ask(&mut redis, command).await;
                    assert!(!reply.starts_with('-'), "{command}: {reply}");
                    count += 1;
                }
                Ok::<_, dunlin_client::Error>((number, count))
            }
        });
        let mut counts = callers.join().await?;
        counts.sort_unstable();
        assert!(
            counts.iter().all(|it| it.1 > 50 && it.1 < 10 * counts[0].1),
            "{counts:?}"
        );
        Ok(())
    });
}
