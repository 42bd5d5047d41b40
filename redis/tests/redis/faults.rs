//! What open connections see of outages and renames.

use std::time::Duration;

use crate::{ask, check, connect, simulate};

#[test]
fn a_write_in_doubt_keeps_its_connection() {
    simulate(3, async |net, client| {
        let redis = &mut connect(&client, |_| ());
        check(redis, "INCR n => :1").await;
        net.crash(1);
        check(redis, "INCR n => :2\nHSET h a 1 => :1").await;
        net.pause(2);
        let table = "
            INCR n => -UNKNOWN TIMEOUT: the write may have been applied..
            HSET h a 2 => -TRYAGAIN..
            MGET n h => -TRYAGAIN..
            PING => +PONG";
        check(redis, table).await;
        net.resume(2);
        net.sleep(Duration::from_secs(10)).await;
        check(redis, "HGET h a => 1").await;
        assert!(["2", "3"].contains(&&*ask(redis, "GET n").await));
        Ok(())
    });
}

#[test]
fn a_connection_follows_the_name_of_its_keyspace() {
    simulate(1, async |net, admin| {
        admin.create_keyspace("live", &[]).await?;
        let redis = &mut connect(&net.client().await?, |it| {
            it.databases = vec!["live".into()]
        });
        check(redis, "SET a 1 => +OK\nSET b 1 => +OK\nWATCH c => +OK").await;
        let page = ask(redis, "SCAN 0 COUNT 1").await;
        let cursor = page[1..].split(' ').next().ok_or("no cursor")?;
        admin.rename_keyspace("live", "old").await?;
        admin.create_keyspace("live", &[]).await?;
        let table = format!(
            "APPEND a 2 => :1
            MULTI => +OK
            SET c 1 => +QUEUED
            EXEC => nil
            SCAN {cursor} => -ERR invalid cursor..
            MGET a b c => [2 nil nil]"
        );
        check(redis, &table).await;
        admin.drop_keyspace("live").await?;
        check(redis, "GET a => -ERR UNKNOWN_KEYSPACE..").await;
        Ok(())
    });
}
