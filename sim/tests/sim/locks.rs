//! Locks and elections of the Rust client.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use dunlin_client::{Client, Error, Lock, LockLost, Stamp, Status};
use dunlin_sim::{Cluster, Fault, Faults, Kind, Net, Result, Site};
use tokio::time::timeout;

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(2);

/// What the workers have seen.
#[derive(Default)]
struct Ledger {
    /// The token of each holder, in the order in which they got the lock, and its lock for as long
    /// as it keeps that.
    holders: Vec<(Stamp, Weak<Lock>)>,
    /// The version of each write to the protected key, and the number of its holder.
    writes: Vec<(Stamp, usize)>,
}

impl Ledger {
    /// Checks a new holder, and returns its number.
    fn grant(&mut self, lock: &Rc<Lock>) -> usize {
        for (token, earlier) in &self.holders {
            assert!(*token < lock.token(), "a token does not rise");
            let is_over = earlier.upgrade().is_none_or(|earlier| earlier.is_lost());
            assert!(is_over, "two hold the lock");
        }
        self.holders.push((lock.token(), Rc::downgrade(lock)));
        self.holders.len()
    }
}

/// Cuts off the client that was connected at this place, counted from 1.
fn cut_off(net: &Net, client: usize, time: Duration) {
    let one = vec![Site::Client(client)];
    net.inject(Fault::new(Kind::Partition { one }).lasting(time));
}

/// Takes the lock again and again, and writes under it.
async fn work(net: Net, client: Client, place: usize, ledger: &RefCell<Ledger>, is_fenced: bool) {
    let end = net.elapsed() + 16 * SECOND;
    while net.elapsed() < end {
        let request = client.lock("report").ttl(LEASE);
        let max_wait = (net.random() % 4) as u32 * SECOND;
        let acquired = match net.random() % 4 {
            // The future may be dropped with a request in flight.
            0 => timeout(max_wait / 200, request.within(max_wait)).await.ok(),
            _ => Some(request.within(max_wait).await),
        };
        if let Some(Ok(Some(lock))) = acquired {
            let lock = Rc::new(lock);
            let (number, token) = (ledger.borrow_mut().grant(&lock), lock.token());
            for step in 0..2 {
                if lock.is_lost() {
                    break;
                }
                // Whatever a holder has just checked, its write may arrive after the lease.
                match net.random() % 10 {
                    0 => cut_off(&net, place, 3 * LEASE / 2),
                    1 => net.sleep(LEASE).await,
                    _ => {}
                }
                let write = client.put("report", format!("{token} {step}"));
                let write = if is_fenced {
                    write.if_after()
                } else {
                    write.consistency(dunlin_client::Level::Serial)
                };
                match write.timeout(4 * LEASE).await {
                    Ok(written) => ledger.borrow_mut().writes.push((written.version, number)),
                    Err(Error::Precondition { .. }) => assert!(lock.is_lost(), "it is fenced off"),
                    Err(_) => {}
                }
                assert_eq!(lock.token(), token);
            }
            if let Some(lock) = Rc::into_inner(lock).filter(|_| net.random().is_multiple_of(2)) {
                // If this fails, the lease expires.
                let _ = lock.release().await;
            }
        }
        net.sleep(SECOND / 4).await;
    }
}

async fn holders_take_turns(net: Net, is_fenced: bool) -> Result {
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(net.client().await?);
    }
    let workers = net.spawn_each(clients.len(), |at| {
        let (net, client, ledger) = (net.clone(), clients[at].clone(), ledger.clone());
        async move {
            work(net, client, at + 1, &ledger, is_fenced).await;
            Ok::<_, Error>(())
        }
    });
    workers.join().await?;

    // Whatever the faults have left behind expires with its lease.
    net.healed().await;
    let last = clients[0].lock("report").within(5 * LEASE).await?;
    let mut ledger = ledger.borrow_mut();
    ledger.grant(&Rc::new(last.ok_or("the lock never becomes free")?));
    ledger.writes.sort();
    let is_in_turns = ledger.writes.is_sorted_by_key(|(_, holder)| *holder);
    assert!(is_in_turns, "a holder wrote after a later one");
    assert!(!ledger.writes.is_empty(), "nobody has written");
    Ok(())
}

#[test]
fn no_two_holders_write() {
    let cluster = Cluster::new(3).seeds(0..2).faults(Faults::random());
    cluster.run(async |net| holders_take_turns(net, true).await);
}

#[test]
#[ignore = "long"]
fn a_write_without_the_fence_is_caught() {
    let failure = (Cluster::new(3).seeds(0..10))
        .try_run(async |net| holders_take_turns(net, false).await)
        .expect_err("a holder is cut off sooner or later");
    assert!(failure.why.contains("after a later one"), "{failure}");
}

/// Sets the cluster's time ahead by nearly as much as two nodes may differ.
async fn lock_outlasts_a_jump(net: Net, margin: Option<Duration>) -> Result {
    let (one, other) = (net.client().await?, net.client().await?);
    let request = one.lock("a").ttl(9 * SECOND);
    let lock = (margin
        .into_iter()
        .fold(request, |it, by| it.clock_margin(by)))
    .await?;
    cut_off(&net, 1, 60 * SECOND);
    // The nodes would ignore one large step.
    for millis in [4_750, 9_500] {
        (1..=3).for_each(|node| net.inject(Fault::clock(node, millis).lasting(60 * SECOND)));
        net.sleep(2 * SECOND).await;
    }
    let second = other.lock("a").await?;
    assert!(lock.is_lost(), "two hold the lock");
    assert!(second.token() > lock.token());
    Ok(())
}

#[test]
fn the_margin_covers_wrong_clocks_and_its_lack_is_caught() {
    let cluster = || Cluster::new(3).seeds(0..1);
    cluster().run(async |net| lock_outlasts_a_jump(net, None).await);
    let failure = cluster()
        .try_run(async |net| lock_outlasts_a_jump(net, Some(Duration::ZERO)).await)
        .expect_err("the key expires early");
    assert!(failure.why.contains("two hold the lock"), "{failure}");
}

#[test]
fn waiters_wake_at_a_release_or_at_the_end_of_the_lease() {
    Cluster::new(3).seeds(0..1).steady().run(async |net| {
        let (one, other) = (net.client().await?, net.client().await?);
        let lock = |client: &Client| client.lock("a").ttl(LEASE);
        let first = lock(&one).await?;
        assert!(lock(&other).try_acquire().await?.is_none());
        assert!(lock(&other).within(SECOND).await?.is_none());

        let sent = other.attempts_sent();
        let waiter = tokio::spawn(lock(&other).into_future());
        net.sleep(3 * LEASE).await;
        assert!(!first.is_lost() && !waiter.is_finished());
        assert!(other.attempts_sent() <= sent + 2, "the waiter polls");
        drop(first);
        let second = timeout(SECOND / 10, waiter).await???;

        // The holder gives up first, and its release leaves the next one alone.
        cut_off(&net, 2, 2 * LEASE);
        let third = timeout(LEASE + SECOND / 10, lock(&one)).await??;
        assert!(matches!(second.lost().await, LockLost::Expired { .. }));
        assert!(second.while_held(async {}).await.is_err());
        net.sleep(2 * LEASE).await;
        second.release().await?;
        assert!(lock(&other).try_acquire().await?.is_none() && !third.is_lost());

        other.delete("lock:a").await?;
        let lost = timeout(LEASE / 2, third.while_held(net.sleep(LEASE))).await?;
        assert_eq!(lost, Err(LockLost::Removed));

        // A value that no lock has written is left alone until it expires.
        other.put("lock:a", "by hand").ttl(2 * LEASE).await?;
        assert!(lock(&one).within(3 * LEASE / 2).await?.is_none());
        assert!(timeout(LEASE, lock(&one)).await.is_ok_and(|it| it.is_ok()));

        let elsewhere = one.in_keyspace("none");
        for (request, status) in [
            (one.lock(""), Status::InvalidArgument),
            (one.lock("a").ttl(Duration::ZERO), Status::InvalidArgument),
            (elsewhere.lock("a"), Status::UnknownKeyspace),
        ] {
            assert_eq!(request.await.err().map(|it| it.status()), Some(status));
        }
        Ok(())
    });
}

#[test]
fn writes_whose_answers_are_lost_neither_end_a_lock_nor_leave_one() {
    Cluster::new(3).seeds(0..1).steady().run(async |net| {
        let hasty = net
            .client_with(|options| options.timeout = SECOND / 4)
            .await?;
        let other = net.client().await?;
        let lose_answers = |time| {
            let from = vec![Site::Node(1), Site::Node(2), Site::Node(3), Site::Client(2)];
            net.inject(Fault::new(Kind::OneWay { from }).lasting(time));
        };
        let lock = |client: &Client| client.lock("a").ttl(6 * SECOND);
        lock(&hasty).await?.release().await?;

        lose_answers(SECOND);
        let failed = lock(&hasty).try_acquire().await;
        assert!(failed.is_err_and(|error| error.is_indefinite()));
        assert!(other.get("lock:a").await?.is_some(), "it was applied");
        timeout(4 * SECOND, lock(&other)).await??.release().await?;

        lose_answers(SECOND);
        let held = timeout(4 * SECOND, lock(&hasty)).await??;
        // The first renewal is applied, and its answer is lost.
        net.sleep(19 * SECOND / 10).await;
        lose_answers(SECOND);
        net.sleep(6 * SECOND).await;
        let leader = other.election("a").leader().await?;
        assert_eq!(leader.map(|leader| leader.token), Some(held.token()));
        assert!(!held.is_lost());
        held.release().await?;
        assert!(other.get("lock:a").await?.is_none());
        Ok(())
    });
}

#[test]
fn observers_see_each_leader() {
    Cluster::new(3).seeds(0..1).steady().run(async |net| {
        let (candidate, observer) = (net.client().await?, net.client().await?);
        let campaign = |value: &str| candidate.election("a").campaign(value).ttl(LEASE);
        let mut leaders = observer.election("a").observe();
        assert_eq!(leaders.next().await?, None);

        let ada = campaign("ada").await?;
        let leader = leaders.next().await?.ok_or("nobody leads")?;
        assert_eq!((leader.text()?, leader.token), ("ada", ada.token()));
        let sent = observer.attempts_sent();
        assert!(timeout(2 * LEASE, leaders.next()).await.is_err());
        assert!(observer.attempts_sent() <= sent + 1, "the observer polls");
        assert_eq!(observer.election("a").leader().await?, Some(leader));
        ada.resign().await?;
        assert_eq!(timeout(SECOND / 10, leaders.next()).await??, None);

        let bob = campaign("bob").await?;
        let leader = timeout(SECOND / 10, leaders.next()).await??;
        assert_eq!(leader.map(|leader| leader.token), Some(bob.token()));
        cut_off(&net, 1, 10 * LEASE);
        assert_eq!(timeout(LEASE + SECOND, leaders.next()).await??, None);
        Ok(())
    });
}
