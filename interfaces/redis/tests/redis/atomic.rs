//! Requests that are atomic across keys.

use std::time::Duration;

use dunlin_client::{boxed, join_all};
use dunlin_redis::{Config, Service};
use dunlin_sim::Cluster;

use crate::{array, ask, check, connect, simulate};

#[test]
fn commands_and_transactions_take_several_keys() {
    simulate(1, async |_, client| {
        let table = "
            MSET b 0 a 1 b 2 => +OK
            MSETNX c 3 a 3 => :0
            MSETNX c 4 d 5 => :1
            EXPIRE a 50 => :1
            RENAMENX a b => :0
            RENAME a b => +OK
            RENAME a b => -ERR no such key
            TTL b => :50
            MULTI => +OK
            SADD s x y => +QUEUED
            SMOVE s a x => +QUEUED
            RENAME c e => +QUEUED
            INCR s => +QUEUED
            EXPIRE d 70 => +QUEUED
            MGET b c d e => +QUEUED
            EXEC => [:2 :1 +OK -WRONGTYPE Operation against a key holding the wrong kind of value :1 [1 nil 5 4]]
            SDIFF s a => [y]
            TTL d => :70";
        check(&mut connect(&client, |_| ()), table).await;
        Ok(())
    });
}

#[test]
fn a_request_beyond_a_limit_changes_nothing() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |_| ());
        redis
            .send(&array(&["SET", "large", &"x".repeat(300_000)]))
            .await?;
        redis.reply().await?;
        let pairs = String::from_iter((0..100).map(|it| format!(" k{it} 1")));
        let table = format!(
            "MSET a 1{pairs} => -ERR a transaction, script or atomic command takes at most 100..
            MSET a 1 '' 2 => -ERR..
            RENAME large a => -ERR VALUE_TOO_LARGE..
            MULTI => +OK
            SET a 1 => +QUEUED
            SETRANGE b 99999999 x => +QUEUED
            EXEC => -ERR string exceeds..
            KEYS * => [large]
            MULTI => +OK
            GETRANGE large 0 1 => +QUEUED
            EXISTS large => +QUEUED
            INCR a => +QUEUED
            EXEC => [xx :1 :1]
            GETRANGE large -1 -1 => x
            MSET{pairs} => +OK
            DBSIZE => :102"
        );
        check(redis, &table).await;
        let split = "RENAME large a => +OK\nSTRLEN a => :300000\nEXISTS large => :0";
        check(&mut connect(&client, |it| it.splits = true), split).await;
        Ok(())
    });
}

#[test]
fn a_watch_covers_keys_that_the_transaction_does_not_use() {
    simulate(1, async |_, client| {
        let [redis, other] = &mut [(); 2].map(|()| connect(&client, |_| ()));
        for (change, reply) in [
            ("GET k => nil", "[:1]"),
            // This claims the key, and leaves it as it was.
            ("MSETNX k 1 n 1 => :0", "[:2]"),
            ("SET k 1 => +OK\nDEL k => :1", "nil"),
            ("DEL k => :0", "[:3]"),
            ("MSET k 1 x 1 => +OK", "nil"),
            ("MSETNX k 1 j 1 => :0", "[:4]"),
            ("EXPIRE k 100 => :1", "nil"),
        ] {
            check(redis, "WATCH j k => +OK").await;
            check(other, change).await;
            let table = format!("WATCH k => +OK\nMULTI => +OK\nINCR n => +QUEUED\nEXEC => {reply}");
            check(redis, &table).await;
        }
        Ok(())
    });
}

#[test]
fn readers_never_see_half_a_transfer() {
    simulate(3, async |net, client| {
        let services = [(); 2].map(|()| Service::new(Config::default()));
        let redis = &mut connect(&client, |_| ());
        check(redis, "MSET a 0 b 0 => +OK").await;
        let user = |number: usize| {
            let mut redis = services[number % 2].connect(&client);
            let (lines, times) = match number {
                0..4 => ("MULTI\nINCR a\nINCR b\nEXEC", 10),
                _ => ("MULTI\nGET a\nGET b\nEXEC", 40),
            };
            boxed(async move {
                for _ in 0..times {
                    let reply = redis.pipeline(lines).await.expect("it is open").remove(3);
                    let pair = reply.trim_matches(['[', ']']).split_once(' ');
                    assert!(pair.is_some_and(|(a, b)| a == b), "{reply}");
                }
            })
        };
        tokio::join!(join_all((0..6).map(user).collect()), async {
            net.sleep(Duration::from_millis(100)).await;
            net.crash(1);
        });
        assert_eq!(ask(redis, "MGET a b").await, "[40 40]");
        Ok(())
    });
}

#[test]
fn several_keys_need_version_4() {
    let cluster = Cluster::new(1).version(3).steady().seeds(0..1);
    cluster.run(async |net| {
        let table = "
            MSET a 1 b 2 => -CROSSSLOT..
            WATCH a b => -CROSSSLOT..
            MSETNX a 1 => :1
            RENAME a a => +OK
            RENAME a b => -CROSSSLOT..";
        let redis = &mut connect(&net.client().await?, |_| ());
        check(redis, table).await;
        net.upgrade().await;
        net.sleep(Duration::from_secs(10)).await;
        check(redis, "MSET a 1 b 2 => +OK").await;
        Ok(())
    });
}

#[test]
fn bare_writes_do_not_starve_a_transaction() {
    simulate(3, async |_, client| {
        let services = [(); 2].map(|()| Service::new(Config::default()));
        for (node, command) in [
            (1, "INCR n\nEXPIRE n 99"),
            (1, "EXPIRE n 99"),
            (0, "GETSET n 0"),
            (1, "GETSET n 0"),
            (1, "GETSET n 0\nSET large 1"),
        ] {
            let write = |_| {
                let mut redis = services[node].connect(&client);
                boxed(async move { while ask(&mut redis, "INCR n").await.starts_with(':') {} })
            };
            client.put("large", vec![0; 300_000]).await?;
            let mut redis = services[0].connect(&client);
            let lines = [&*format!("MULTI\n{command}\nSET other 1\nEXEC"); 3].join("\n");
            let replies = tokio::select! {
                biased;
                _ = join_all((0..8).map(write).collect()) => panic!("the bare writes have failed"),
                replies = redis.pipeline(&lines) => replies?,
            };
            assert!(replies.iter().all(|it| !it.starts_with('-')), "{replies:?}");
        }
        Ok(())
    });
}
