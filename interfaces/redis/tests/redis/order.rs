//! What transactions and pipelines do when their surroundings fail.

use std::time::Duration;

use dunlin_front::Budget;
use dunlin_redis::{Config, Service};
use dunlin_sim::Fault;

use crate::{ask, check, connect, simulate};

#[test]
fn a_refused_watch_dooms_its_transaction() {
    simulate(1, async |_, client| {
        let table = "
            WATCH a b => -CROSSSLOT..
            MULTI => +OK
            SET a 1 => +QUEUED
            EXEC => -EXECABORT..
            WATCH a b => -CROSSSLOT..
            MULTI => +OK
            INCR unrelated => +QUEUED
            EXEC => [:1]
            WATCH a b => -CROSSSLOT..
            UNWATCH => +OK
            MULTI => +OK
            INCR a => +QUEUED
            EXEC => [:1]";
        check(&mut connect(&client, |it| it.refuses = true), table).await;
        Ok(())
    });
}

#[test]
fn a_watch_notices_a_value_that_came_and_went_during_exec() {
    simulate(3, async |net, client| {
        let (redis, mut ran) = (&mut connect(&client, |_| ()), 0);
        let rival = net.client().await?;
        for turn in 0..80 {
            let key = format!("k{}", turn % 40);
            rival.delete(&key).if_present().await.ok();
            redis
                .pipeline(&format!("WATCH {key}\nMULTI\nSET {key} own"))
                .await?;
            let interfere = async {
                net.sleep(Duration::from_micros(turn * 250)).await;
                let created = rival.put(&key, "rival").if_absent().await.ok()?;
                rival.delete(&key).if_version(created.version).await.ok()
            };
            let (reply, has_interfered) = tokio::join!(ask(redis, "EXEC"), interfere);
            assert_eq!(reply == "nil", has_interfered.is_some(), "{turn}: {reply}");
            ran += u32::from(reply != "nil");
        }
        assert!((1..80).contains(&ran));
        Ok(())
    });
}

#[test]
fn a_pipeline_is_finished_unless_its_client_has_timed_out() {
    simulate(3, async |net, client| {
        net.inject(Fault::slow_network(Duration::from_millis(10)).lasting(Duration::from_secs(99)));
        for (prefix, waits, is_finished) in [("a", 0, true), ("b", 2, false)] {
            let mut redis = connect(&client, |it| it.refuses = true);
            let lines = String::from_iter((0..200).map(|it| format!("SET {prefix}{it} 1\n")));
            redis.send(lines.as_bytes()).await?;
            net.sleep(Duration::from_secs(waits)).await;
            drop(redis);
            net.sleep(Duration::from_secs(30)).await;
            assert_eq!(
                client.scan().prefix(prefix).count_keys().await? == 200,
                is_finished
            );
        }
        Ok(())
    });
}

#[test]
fn a_transaction_holds_its_replies_and_not_the_values_that_they_came_from() {
    simulate(1, async |_, client| {
        let mut redis =
            Service::new(Config::default()).connect_within(&client, Budget::new(8 << 20));
        let fill = (0..4).map(|it| format!("HSET h big{it} {}\n", "x".repeat(50_000)));
        let steps = (0..200).map(|it| format!("HSET h n {it}\nHGET h n\n"));
        let lines = format!(
            "{}MULTI\n{}EXEC",
            String::from_iter(fill),
            String::from_iter(steps)
        );
        let reply = redis.pipeline(&lines).await?.pop().unwrap_or_default();
        assert!(reply.ends_with(" 199]"), "{reply}");
        Ok(())
    });
}

#[test]
fn tools_get_the_answers_of_a_standalone_server() {
    simulate(1, async |_, client| {
        let redis = &mut connect(&client, |it| it.has_strict_integers = true);
        let table = "
            READONLY => -ERR This instance has cluster support disabled
            SET n 007 => +OK
            INCR n => -ERR value is not an integer..
            INCRBY m 7 => :7";
        check(redis, table).await;
        let info = ask(redis, "INFO").await;
        for line in [
            "db0:keys=2,",
            "connected_clients:1",
            "total_commands_processed:4",
        ] {
            assert!(info.contains(line), "{info}");
        }
        Ok(())
    });
}
