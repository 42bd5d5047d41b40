//! Lists, sets and sorted sets, where they differ from Valkey's or cannot be compared with them.

use std::collections::BTreeSet;

use dunlin_sim::Cluster;

use crate::{array, ask, check, connect, simulate};

#[test]
fn a_collection_has_a_type_an_expiry_and_a_stable_format() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |_| ());
        for (name, add, remove, stored) in [
            (
                "list",
                "RPUSH k",
                "LTRIM k 1 0",
                &b"\x92\xc4\x01b\xc4\x01a"[..],
            ),
            ("set", "SADD k", "SPOP k 2", b"\x92\xc4\x01a\xc4\x01b"),
            (
                "zset",
                "ZADD k 2",
                "ZREM k a b",
                b"\x92\x92\xc4\x01a\xcb@\0\0\0\0\0\0\0\x92\xc4\x01b\xcb@\0\0\0\0\0\0\0",
            ),
        ] {
            let table = format!(
                "{add} b => :1
                EXPIRE k 100 => :1
                {add} a => :..
                TTL k => :100
                TYPE k => +{name}
                SCAN 0 TYPE {name} => [0 [k]]
                SCAN 0 TYPE string => [0 []]
                MGET k => [nil]"
            );
            check(redis, &table).await;
            for other in "GET k,INCR k,APPEND k a,HSET k a 1,HSETNX k a 1,HDEL k a".split(',') {
                check(redis, &format!("{other} => -WRONGTYPE..")).await;
            }
            assert!(client.append("k", "x").await.is_err());
            assert_eq!(client.get("k").await?.ok_or("no value")?.value, stored);
            check(redis, &format!("{remove} => ..\nEXISTS k => :0")).await;

            client.put("k", "x").attribute("redis-type", name).await?;
            check(
                redis,
                &format!("{add} a => -ERR the value was..\nDEL k => :1"),
            )
            .await;
        }
        let table = "
            PUBLISH a b => -ERR unknown..
            BLPOP k 1 => -ERR unknown..
            ZADD z 1.5 a => :1
            ZRANDMEMBER z -2 WITHSCORES => [a 1.5 a 1.5]
            ZRANDMEMBER z -100001 => -ERR a negative count..
            HELLO 3 => ..
            ZPOPMIN z 1 => [[a ,1.5]]
            SMEMBERS z => ()";
        check(redis, table).await;
        Ok(())
    });
}

#[test]
fn collections_need_version_4() {
    let cluster = Cluster::new(1).version(3).steady().seeds(0..1);
    cluster.run(async |net| {
        let table = "
            SET k 1 => +OK
            MULTI => +OK
            DEL k => +QUEUED
            SADD k a => +QUEUED
            EXEC => -ERR lists, sets and sorted sets need cluster version 4..
            GET k => 1";
        check(&mut connect(&net.client().await?, |_| ()), table).await;
        Ok(())
    });
}

#[test]
fn several_keys_can_be_split_and_a_full_destination_loses_nothing() {
    simulate(1, async |_, client| {
        let refused = "
            SADD a x y => :2
            SUNION a a => [x y]
            SUNION a b => -CROSSSLOT..
            SMOVE a b x => -CROSSSLOT..";
        check(&mut connect(&client, |it| it.refuses = true), refused).await;
        let redis = &mut connect(&client, |it| it.splits = true);
        let longest = "m".repeat((256 << 10) - 6);
        redis.send(&array(&["SADD", "full", &longest])).await?;
        assert_eq!(redis.reply().await?, ":1");
        let split = "
            SMOVE a full x => -ERR list, set or sorted set exceeds..
            SUNIONSTORE a a full => -ERR list, set or sorted set exceeds..
            MULTI => +OK
            DEL a => +QUEUED
            SMOVE a b x => -CROSSSLOT..
            EXEC => -EXECABORT..
            SMOVE a b x => :1
            ZUNION 2 a b WEIGHTS 1 2 WITHSCORES => [y 1 x 2]";
        check(redis, split).await;
        for keys in [" a".repeat(101), " full".repeat(17)] {
            check(redis, &format!("SUNION{keys} => -ERR this command takes..")).await;
        }
        let limit = [dunlin_client::Setting::MaxValueLen(5)];
        client.alter_keyspace("default", &limit).await?;
        check(
            redis,
            "SMOVE a b y => -ERR VALUE_TOO_LARGE..\nSMEMBERS a => [y]",
        )
        .await;
        Ok(())
    });
}

#[test]
fn any_member_is_picked_and_none_is_popped_twice() {
    simulate(3, async |net, client| {
        let redis = &mut connect(&client, |_| ());
        check(redis, "SADD k a b c d e f => :6").await;
        let picks = redis.pipeline(&["SRANDMEMBER k"; 100].join("\n")).await?;
        let members = BTreeSet::from_iter(picks);
        assert_eq!(members.len(), 6);
        let callers = net.spawn_each(6, |_| {
            let mut redis = connect(&client, |_| ());
            async move { Ok::<_, dunlin_client::Error>(ask(&mut redis, "SPOP k").await) }
        });
        assert_eq!(BTreeSet::from_iter(callers.join().await?), members);
        check(redis, "EXISTS k => :0").await;
        Ok(())
    });
}
