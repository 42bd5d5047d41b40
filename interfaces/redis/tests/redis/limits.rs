//! Bad input, large input, and clients that do not read.

use std::time::Duration;

use dunlin_front::Budget;
use dunlin_protocol::SplitMix;
use dunlin_redis::{Config, Service};

use crate::commands::ONE_KEY;
use crate::{array, check, connect, simulate};

#[test]
fn mutated_requests_parse_alike_however_they_are_cut() {
    let lines = Vec::from_iter(
        ONE_KEY
            .lines()
            .filter_map(|it| Some(it.trim().split_once(" => ")?.0)),
    );
    let mut random = SplitMix::new(1);
    let mut below = |end: usize| random.draw() as usize % end;
    for _ in 0..1_000 {
        let mut bytes = Vec::new();
        for _ in 0..8 {
            let line = lines[below(lines.len())];
            bytes.extend(match below(8) {
                0 => array(&["SET", &"x".repeat(below(200)), "v"]),
                1..4 => format!("{line}\r\n").into_bytes(),
                _ => array(&Vec::from_iter(line.split(' '))),
            });
        }
        for _ in 0..below(3) {
            let at = below(bytes.len());
            bytes[at] = b"*$-09\r\n\"'\\ \0"[below(12)];
        }
        dunlin_redis::fuzzing::requests(&bytes);
    }
}

#[test]
fn other_protocols_execute_nothing() {
    simulate(1, async |_, client| {
        for start in [
            "POST / HTTP/1.1",
            "PUT / HTTP/1.1\r\nhost: a",
            "\x16\x03\x01",
            "*1\r\n$9999999999",
            "*1\r\n*1",
            "*x",
            "GET 'a",
        ] {
            let mut redis = connect(&client, |_| ());
            redis
                .send(format!("{start}\r\n\r\nSET a 1\r\n").as_bytes())
                .await?;
            while !redis.reply().await?.starts_with("-ERR Protocol error") {}
            assert!(redis.reply().await.is_err());
        }
        assert_eq!(client.get("a").await?, None);
        Ok(())
    });
}

#[test]
fn large_values_have_limits() {
    simulate(1, async |_, client| {
        let (redis, value) = (
            &mut connect(&client, |it| it.max_value_len = 300_001),
            "v".repeat(300_000),
        );
        let oversize = array(&["SET", "k", &"PING\r\n".repeat(60_000), "NX"]);
        redis.send(&oversize[..40]).await?;
        assert!(redis.reply().await?.starts_with("-ERR request exceeds"));
        redis.send(&oversize[40..]).await?;
        redis
            .send(
                &[
                    array(&["SET", "k", &value]),
                    array(&["HSET", "h", "f", &value]),
                ]
                .concat(),
            )
            .await?;
        assert_eq!(redis.reply().await?, "+OK");
        assert!(redis.reply().await?.starts_with("-ERR hash exceeds"));
        client.put("huge", value.clone() + "12").await?;
        let table = format!(
            "APPEND k w => :300001
            APPEND k w => -ERR string exceeds..
            MGET k h => [{value}w nil]
            GET huge => -ERR string exceeds..
            EXPIRE huge 100 NX => :1
            STRLEN huge => :300002
            DEL huge => :1"
        );
        check(redis, &table).await;
        Ok(())
    });
}

#[test]
fn a_client_that_never_reads_holds_bounded_memory_for_a_bounded_time() {
    simulate(1, async |net, client| {
        client.put("k", "v".repeat(50_000)).await?;
        let (service, budget) = (Service::new(Config::default()), Budget::new(4 << 20));
        let [mut deaf, mut slow, mut other] =
            [(); 3].map(|()| service.connect_within(&client, budget.clone()));
        // Both directions exceed the socket's buffers before the first reply is read.
        other
            .send(&array(&["ECHO", &"e".repeat(10_000)]).repeat(60))
            .await?;
        for _ in 0..60 {
            assert_eq!(other.reply().await?.len(), 10_000);
        }
        let flood = tokio::spawn(async move { deaf.send(&b"GET k\n".repeat(1 << 20)).await });
        slow.send(b"*2\r\n$4\r\nECHO\r\n$200000\r\n").await?;
        net.sleep(Duration::from_secs(1)).await;
        assert!(
            (200_000..1_200_000).contains(&budget.used()),
            "{}",
            budget.used()
        );
        check(&mut other, "GET k => vvv..").await;
        assert!(flood.await?.is_err() && slow.reply().await.is_err());
        assert_eq!(budget.used(), 0);
        check(&mut other, "PING => +PONG").await;
        Ok(())
    });
}

#[test]
fn commands_that_share_a_request_each_count_towards_the_quota() {
    simulate(1, async |net, client| {
        let quota = [dunlin_client::Setting::MaxRequests(50)];
        client.alter_keyspace("default", &quota).await?;
        let mut caller = connect(&client, |_| ());
        for (before, after) in [("", ""), ("MULTI\n", "EXEC")] {
            let began = net.elapsed();
            let pipeline = format!("{before}{}{after}", "INCR k\n".repeat(200));
            let replies = caller.pipeline(pipeline.trim()).await?;
            assert!(replies.iter().all(|it| !it.starts_with('-')), "{replies:?}");
            assert!((2..6).contains(&(net.elapsed() - began).as_secs()));
        }
        Ok(())
    });
}

#[test]
fn a_merging_keyspace_is_refused() {
    refuses_merging(|it| it.databases = vec!["db".into()]);
    refuses_merging(|it| {
        (it.databases, it.consistency) = (vec!["db".into()], dunlin_client::Level::Quorum.into())
    });
}

fn refuses_merging(configure: fn(&mut dunlin_redis::Config)) {
    simulate(1, async move |net, admin| {
        let merging = dunlin_client::KeyspaceSettings::default().merging();
        admin.create_keyspace_with("other", &merging).await?;
        admin.create_keyspace("db", &[]).await?;
        admin.in_keyspace("other").put("m/map/f", "1").await?;
        let swap = async || {
            for (from, to) in [("db", "spare"), ("other", "db"), ("spare", "other")] {
                admin.rename_keyspace(from, to).await.expect("it is free");
            }
        };
        let redis = &mut connect(&net.client().await?, configure);
        for command in [
            "GET m/map/f",
            "MGET m/map/f m/map/g",
            "DBSIZE",
            "SET m/map/f 2",
            "DEL m/map/f",
            "KEYS *",
            "FLUSHDB",
        ] {
            check(redis, "SET k 1 => +OK").await;
            swap().await;
            for _ in 0..2 {
                let reply = crate::ask(redis, command).await;
                assert!(reply.contains("merging"), "{command}: {reply}");
            }
            swap().await;
        }
        let both = &mut connect(&admin, |it| {
            it.databases = vec!["db".into(), "other".into()]
        });
        let table = "FLUSHALL => -ERR INVALID_ARGUMENT: `other` is a merging..\nGET k => 1";
        check(both, table).await;
        let kept = admin.in_keyspace("other").get("m/map/f").await?;
        assert!(kept.is_some_and(|it| it.value == "1"));
        Ok(())
    });
}

#[test]
fn a_transaction_over_a_limit_keeps_the_value_that_it_would_overwrite() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |it| it.max_value_len = 1_000);
        let refused = "
            MULTI => +OK
            SET k new => +QUEUED
            SETRANGE k 5000 x => +QUEUED
            EXEC => -ERR..
            GET k => old";
        for level in ["serial", "quorum"] {
            check(
                redis,
                &format!("DUNLIN.LEVEL {level} => +OK\nSET k old => +OK"),
            )
            .await;
            check(redis, refused).await;
            crate::check_at_once(redis, refused).await;
            let beside_another = format!("SET other 1 => +OK\n{}", refused.trim());
            crate::check_at_once(redis, &beside_another).await;
        }
        Ok(())
    });
}
