//! What the commands do in a healthy cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{KeyspaceSettings, RegionSettings, Serial, Setting};
use dunlin_redis::{Config, Service};

use crate::{ask, check, check_at_once, connect, simulate};

pub(crate) const ONE_KEY: &str = r#"
    GET k => nil
    SET k v XX => nil
    EXPIRE k 5 => :0
    SET k 5 NX EX 100 => +OK
    SETNX k 6 => :0
    INCRBY k 10 => :15
    APPEND k 0 => :3
    TTL k => :100
    EXPIRE k 50 GT => :0
    EXPIRE k 200 => :1
    SET k 0.1 KEEPTTL GET => 150
    INCRBYFLOAT k 0.2 => 0.3
    TTL k => :200
    INCR k => -ERR value is not an integer..
    PEXPIREAT k 9000000000000000000 => :1
    SETRANGE k 1 abc => :4
    PEXPIRETIME k => :9000000000000000000
    GETRANGE k -3 -2 => ab
    GETEX k PERSIST => 0abc
    PERSIST k => :0
    SET k 9223372036854775807 IFEQ 0abc => +OK
    INCR k => -ERR increment or decrement would overflow
    SET k " 007" XX => +OK
    DECR k => :6
    DELIFEQ k 7 => :0
    HGET k f => -WRONGTYPE..
    EXPIRE k 0 => :1
    DEL k => :0
    HSET k b 1 a 2 b 3 => :2
    HINCRBY k a 5 => :7
    HGETALL k => [a 7 b 3]
    HMGET k b c => [3 nil]
    HSCAN k 0 MATCH [^a]* NOVALUES => [0 [b]]
    INCR k => -WRONGTYPE..
    TYPE k => +hash
    HDEL k a b a => :2
    EXISTS k => :0
    SET k v PXAT 1 => +OK
    GETSET k w => nil
    SET k v EX 0 => -ERR invalid expire time in 'set' command
    DEL k => :1
"#;

/// Single commands are operations of the cluster, and pipelined ones go through the pure functions.
#[test]
fn commands_answer_alike_alone_and_in_pipelines() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |_| ());
        for level in ["default", "quorum", "one", "session"] {
            check(
                redis,
                &format!("AUTH {level} x => +OK\nDUNLIN.LEVEL => {level}"),
            )
            .await;
            check(redis, ONE_KEY).await;
            check_at_once(redis, ONE_KEY).await;
        }
        let (names, page) = (
            ask(redis, "COMMAND LIST").await,
            include_str!("../../../../docs/redis.md"),
        );
        let names = Vec::from_iter(names.trim_matches(['[', ']']).split(' '));
        assert!(names.is_sorted());
        for name in names {
            assert!(
                page.contains(&format!("`{}", name.to_uppercase())),
                "{name}"
            );
        }
        Ok(())
    });
}

#[test]
fn values_and_keyspace_settings_are_those_of_the_cluster() {
    simulate(1, async |net, client| {
        client
            .create_keyspace("cache", &[Setting::Ttl(3_000), Setting::MaxValueLen(20)])
            .await?;
        let mut regional = RegionSettings::default();
        regional.serial = Some(Serial::Off);
        client
            .create_keyspace_with("plain", &KeyspaceSettings::new(&[]).regions(regional))
            .await?;
        client
            .put("a", "x")
            .attribute("content-type", "text/plain")
            .await?;
        let redis = &mut connect(&client, |it| {
            it.databases
                .extend(["cache", "plain", "system"].map(String::from))
        });
        let table = "
            APPEND a y => :2
            SELECT 4 => -ERR DB index..
            SELECT 3 => +OK
            GET a => -NOPERM..
            SELECT 2 => +OK
            SET a 1 EX 9 => +OK
            INCR a => -ERR INVALID_LEVEL..
            HSET h a 1 => -ERR INVALID_LEVEL..
            DEL a b => :1
            SELECT 1 => +OK
            SET a 1 => +OK
            APPEND a 123456789012345678901 => -ERR VALUE_TOO_LARGE..
            TTL a => :3
            INCR b => :1
            HSET c a 1 => :1
            SET d 1 => +OK
            PERSIST d => :1";
        check_at_once(redis, table).await;
        let found = client.get("a").await?.ok_or("it is missing")?;
        assert_eq!((found.text()?, found.attributes.0.len()), ("xy", 1));
        let hash = client.in_keyspace("cache").get("c").text().await?;
        assert_eq!(
            hash.as_deref(),
            Some("\x01\x01a\x011"),
            "the stored format is frozen"
        );
        net.sleep(Duration::from_secs(4)).await;
        check(redis, "KEYS * => [d]").await;
        Ok(())
    });
}

#[test]
fn several_keys_can_be_refused_or_split() {
    simulate(1, async |_, client| {
        let refused = "
            MSET a 1 b 2 => -CROSSSLOT..
            RENAME a b => -CROSSSLOT..
            MULTI => +OK
            SET a 1 => +QUEUED
            SET b 1 => +QUEUED
            EXEC => -CROSSSLOT..
            MULTI => +OK
            SET a 1 => +QUEUED
            XLEN a => -ERR unknown command 'XLEN': Dunlin has no streams
            EXEC => -EXECABORT..
            EVAL return 0 => -ERR scripts are off..
            EXISTS a b => :0";
        check(&mut connect(&client, |it| it.refuses = true), refused).await;
        let split = "
            MULTI => +OK
            MSET a 1 b 2 => +QUEUED
            PING => +QUEUED
            INCRBY a x => +QUEUED
            EXPIRE b 50 => +QUEUED
            MGET b a => +QUEUED
            EXEC => [+OK +PONG -ERR value is not an integer or out of range :1 [2 1]]
            RENAMENX b a => :0
            RENAME b c => +OK
            TTL c => :50
            MSETNX x 1 y 2 => -CROSSSLOT..
            WATCH a => +OK
            MULTI => +OK
            DEL c => +QUEUED
            EXEC => -CROSSSLOT..
            DEL a b c a => :2";
        check(&mut connect(&client, |it| it.splits = true), split).await;
        Ok(())
    });
}

#[test]
fn a_watch_notices_every_change() {
    simulate(1, async |_, client| {
        let [redis, other] = &mut [(); 2].map(|()| connect(&client, |_| ()));
        for (change, reply) in [
            ("SET k 1 => +OK\nDEL k => :1", "nil"),
            ("DEL k => :0", "[:1]"),
            ("SET k 1 => +OK", "nil"),
            ("EXPIRE k 100 => :1", "nil"),
            ("SETNX k 5 => :0", "[:2]"),
            ("DEL k => :1", "nil"),
        ] {
            check(redis, "WATCH k => +OK").await;
            check(other, change).await;
            check(
                redis,
                &format!("MULTI => +OK\nINCR k => +QUEUED\nEXEC => {reply}"),
            )
            .await;
        }
        Ok(())
    });
}

#[test]
fn connections_share_the_writes_of_a_hot_key() {
    simulate(3, async |net, client| {
        let services = [(); 2].map(|()| Service::new(Config::default()));
        // Each front end sends 16 typed edits on their own.
        for (command, kind, typed) in [("HINCRBYFLOAT j n 1", "", 0), ("HINCRBY k n 1", ":", 32)] {
            let before = client.attempts_sent();
            let callers = net.spawn_each(60, |number| {
                let mut redis = services[number % 2].connect(&client);
                async move { redis.pipeline(command).await }
            });
            let sums = BTreeSet::from_iter(callers.results().await.into_iter().flatten().flatten());
            assert_eq!(sums, (1..=60).map(|it| format!("{kind}{it}")).collect());
            assert!(client.attempts_sent() - before < typed + 20);
        }
        Ok(())
    });
}

#[test]
fn pipelined_writes_overlap_only_by_choice() {
    simulate(3, async |net, client| {
        let (redis, mut times) = (&mut connect(&client, |it| it.refuses = true), Vec::new());
        for (level, row) in [
            ("default", "SET a# # => +OK"),
            ("quorum", "SET b# # => +OK"),
            ("default", "GET b# => #"),
        ] {
            ask(redis, &format!("DUNLIN.LEVEL {level}")).await;
            let (rows, began) = (
                (0..150).map(|it| row.replace('#', &it.to_string()) + "\n"),
                net.elapsed(),
            );
            check_at_once(redis, &String::from_iter(rows)).await;
            times.push(net.elapsed() - began);
        }
        assert!(times[0] > 10 * times[1].max(times[2]), "{times:?}");
        Ok(())
    });
}

#[test]
fn a_scan_continues_at_any_node() {
    simulate(1, async |_, client| {
        let names = BTreeSet::from_iter((0..150).map(|it| format!("k:{it}")));
        client
            .write_many(names.iter().map(|it| client.put(it, 1)))
            .await;
        let redis = &mut connect(&client, |_| ());
        check(
            redis,
            "HSET h a 1 => :1\nSCAN 0 TYPE hash COUNT 999 => [0 [h]]",
        )
        .await;
        let (mut cursor, mut found) = (0, Vec::new());
        for turn in 0.. {
            let stranger = &mut connect(&client, |_| ());
            let caller = if turn % 4 == 3 { stranger } else { &mut *redis };
            let page = ask(caller, &format!("SCAN {cursor} MATCH k:* COUNT 7"))
                .await
                .replace(['[', ']'], "");
            let mut words = page.split_whitespace();
            cursor = words.next().ok_or("no cursor")?.parse::<u64>()?;
            found.extend(words.map(String::from));
            assert!(cursor < 1 << 53);
            if cursor == 0 {
                break;
            }
        }
        found.sort();
        assert_eq!(found, Vec::from_iter(names));
        check(redis, "DBSIZE => :151\nFLUSHDB => +OK\nSCAN 0 => [0 []]").await;
        Ok(())
    });
}
