//! Pipelined writes that share a transaction.

use std::time::Duration;

use dunlin_client::{KeyspaceId, Setting};
use dunlin_redis::Caller;

use crate::{ask, check, check_at_once, connect, simulate};

/// Increments 40 keys in one pipeline, and expects this sum of each.
async fn count_to(redis: &mut Caller, sum: u64) {
    let rows = (0..40).map(|it| format!("INCR k{it} => :{sum}\n"));
    check_at_once(redis, &String::from_iter(rows)).await;
}

#[test]
fn a_group_saves_round_trips_and_keeps_its_order() {
    simulate(3, async |net, client| {
        let quota = [Setting::MaxBytes(1 << 30)];
        client.alter_keyspace("default", &quota).await?;
        let mut times = Vec::new();
        let [single, grouped] = [
            connect(&client, |it| it.refuses = true),
            connect(&client, |_| ()),
        ];
        for (sum, mut redis) in [(1, single), (2, grouped)] {
            let (began, reader) = (net.elapsed(), &mut connect(&client, |_| ()));
            tokio::join!(count_to(&mut redis, sum), async {
                while ask(reader, "GET k39").await != sum.to_string() {}
                times.push(net.elapsed() - began);
                assert_eq!(ask(reader, "MGET k1 k38").await, format!("[{sum} {sum}]"));
            });
        }
        assert!(times[1] * 3 < times[0], "{times:?}");
        Ok(())
    });
}

#[test]
fn each_command_gets_the_reply_that_it_would_get_alone() {
    simulate(1, async |_, client| {
        let mut all = Vec::new();
        for mut redis in [
            connect(&client, |it| it.refuses = true),
            connect(&client, |_| ()),
        ] {
            let setup = "FLUSHDB\nSET text x\nHSET h f 1\nSET top 9223372036854775806\nSET n 5";
            let mut replies = redis.pipeline(setup).await?;
            let around = String::from_iter((0..9).map(|it| format!("INCRBY k{it} {it}\n")));
            for odd in [
                "INCR text\nINCR h",
                "INCR top\nINCR top",
                "INCR top\nDECR top",
                "DECR n\nEXPIRE n 500\nDECR n",
                "INCR n",
                "PERSIST n\nGET k3\nSETNX n 1\nDEL k4\nDEL none\nHSET h g 2\nSADD text a",
                "EXPIRE text 500\nEXPIRE none 500",
                "GET text\nPERSIST text",
                "SETRANGE text 99999999 x",
                "SET '' 1",
                "INCRBY n x\nNONSENSE\nPING",
            ] {
                replies.extend(
                    redis
                        .pipeline(&format!("{around}{odd}\n{}", around.trim()))
                        .await?,
                );
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            all.push(replies);
        }
        assert_eq!(all[0], all[1]);
        Ok(())
    });
}

#[test]
fn a_full_byte_quota_refuses_no_delete_of_a_group() {
    simulate(3, async |net, client| {
        count_to(&mut connect(&client, |_| ()), 1).await;
        (client.alter_keyspace("default", &[Setting::MaxBytes(1)])).await?;
        net.sleep(Duration::from_secs(30)).await;
        let redis = &mut connect(&client, |_| ());
        let pairs = String::from_iter((0..10).map(|it| format!("DEL k{it}\nINCR new{it}\n")));
        redis.pipeline(pairs.trim()).await?;
        check(redis, "EXISTS k0 k5 k9 new0 new5 new9 => :0").await;
        Ok(())
    });
}

#[test]
fn a_hold_delays_a_pipeline_only_briefly() {
    simulate(3, async |net, client| {
        client
            .hold_transactions(client.draw_op_id(), &[KeyspaceId::DEFAULT])
            .await?;
        let (redis, began) = (&mut connect(&client, |_| ()), net.elapsed());
        for sum in 1..=4 {
            count_to(redis, sum).await;
        }
        let took = net.elapsed() - began;
        assert!(took < Duration::from_secs(4), "{took:?}");
        net.sleep(Duration::from_secs(31)).await;
        check(redis, "MGET k0 k20 => [4 4]").await;
        Ok(())
    });
}

#[test]
fn a_crash_applies_no_write_twice() {
    simulate(3, async |net, client| {
        let redis = &mut connect(&client, |_| ());
        for turn in 1..=6 {
            let node = turn as usize % 3 + 1;
            tokio::join!(count_to(redis, turn), async {
                net.sleep(Duration::from_millis(4 * turn)).await;
                net.crash(node);
            });
            net.restart(node);
            net.sleep(Duration::from_secs(15)).await;
        }
        count_to(redis, 7).await;
        Ok(())
    });
}
