//! The promises of watches and passes, while everything fails and members change.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Key, WatchEvent};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::{Mirror, SECOND, cluster, insist, stored};
use crate::cluster::{Net, Result};
use crate::faults::Faults;

/// What the tasks of a run share.
#[derive(Default)]
struct Shared {
    is_writing: Cell<bool>,
    is_over: Cell<bool>,
    /// Keys that change only once: when that was acknowledged, and whether they then have a value.
    once: RefCell<Vec<(Key, Instant, bool)>>,
}

impl Shared {
    /// Fails unless a mirror has all that was acknowledged before a time.
    fn check_before(&self, time: Instant, mirror: &Mirror) -> Result {
        let once = self.once.borrow();
        let mut due = once.iter().filter(|(_, at, _)| *at < time);
        match due.find(|(key, _, lives)| mirror.values.contains_key(key) != *lives) {
            Some((key, ..)) => Err(format!("a reader vouches for {key}, and lacks it").into()),
            None => Ok(()),
        }
    }
}

const DOOMED: u64 = 20;

async fn write(net: Net, client: Client, shared: Rc<Shared>, writer: u64) -> Result {
    for turn in 0.. {
        if !shared.is_writing.get() {
            break;
        }
        let (draw, once) = (net.random(), turn % 3 == 0);
        let (key, lives) = match (once, writer) {
            (true, 0) if turn / 3 < DOOMED => (format!("k/doomed{}", turn / 3), false),
            (true, _) => (format!("k/once{writer}.{turn}"), true),
            _ if draw % 7 == 0 => (format!("other{writer}"), true),
            _ => (format!("k/{writer}.{}", draw % 5), draw % 4 > 0),
        };
        // Some values fill a page.
        let len = if draw % 11 == 0 { 70_000 } else { 8 };
        let value = format!("{turn}{}", " ".repeat(len));
        let write = async || {
            let write = match lives {
                true => client.put(&*key, &*value),
                false => client.delete(&*key),
            };
            let level = (writer == 1).then_some(dunlin_client::Level::Serial);
            write.level(level).await
        };
        insist(&net, write).await;
        if once {
            let acknowledged = (Key::new(key.into_bytes())?, Instant::now(), lives);
            shared.once.borrow_mut().push(acknowledged);
        }
        net.sleep(Duration::from_millis(draw % 400)).await;
    }
    Ok(())
}

/// Watches the prefix. A restless reader is slow, and often goes on from its token.
async fn watch(net: Net, shared: Rc<Shared>, is_restless: bool) -> Result<Mirror> {
    let client = insist(&net, async || net.client().await).await;
    let (mut mirror, mut token) = (Mirror::default(), None);
    while !shared.is_over.get() {
        let begin = async || {
            client
                .watch_prefix("k/")
                .initial()
                .resume(token.clone())
                .await
        };
        let mut watch = insist(&net, begin).await;
        let mut vouched = None;
        // A token moves only behind a whole page. So a reader that always leaves before that would
        // never get on, and the last one stays.
        let may_leave = is_restless && shared.is_writing.get();
        while !(shared.is_over.get() || may_leave && net.random().is_multiple_of(12)) {
            let Ok(event) = timeout(SECOND, watch.next()).await else {
                continue;
            };
            let event = event.ok_or("the watch has ended")??;
            if let WatchEvent::Progress { fresh, .. } = event {
                vouched = fresh.map(|fresh| Instant::now() - fresh);
            }
            mirror.apply(event);
            if let Some(time) = vouched.take() {
                shared.check_before(time, &mirror)?;
            }
            if is_restless && shared.is_writing.get() {
                net.sleep(Duration::from_millis(net.random() % 200)).await;
            }
        }
        token = Some(watch.token().to_string().parse()?);
    }
    Ok(mirror)
}

async fn back_up(net: Net, shared: Rc<Shared>) -> Result<Mirror> {
    let client = insist(&net, async || net.client().await).await;
    let (mut mirror, mut token) = (Mirror::default(), None);
    loop {
        let (began, is_last) = (Instant::now(), shared.is_over.get());
        token = Some(mirror.pass(&client, token).await);
        shared.check_before(began, &mirror)?;
        if is_last {
            return Ok(mirror);
        }
        net.sleep(2 * SECOND).await;
    }
}

async fn play(net: Net) -> Result {
    let client = insist(&net, async || net.client().await).await;
    for number in 0..DOOMED {
        insist(&net, async || {
            client.put(format!("k/doomed{number}"), 1).await
        })
        .await;
    }
    let mut single = insist(&net, async || client.watch("k/1.1").await).await;
    let shared = Rc::new(Shared::default());
    shared.is_writing.set(true);
    let writers =
        [0, 1, 2].map(|n| spawn_local(write(net.clone(), client.clone(), shared.clone(), n)));
    let watches = [false, true].map(|it| spawn_local(watch(net.clone(), shared.clone(), it)));
    let passes = spawn_local(back_up(net.clone(), shared.clone()));

    net.sleep(Duration::from_millis(net.random() % 8_000)).await;
    if net.random().is_multiple_of(2) {
        net.world().join(None).await;
        net.world().leave(1 + net.random() as usize % 3).await;
    }
    net.sleep(10 * SECOND).await;
    net.healed().await;
    shared.is_writing.set(false);
    for writer in writers {
        writer.await??;
    }
    insist(&net, async || client.await_repair(None, None, |_| {}).await).await;
    // A watch notices within this time that its replica has gone silently.
    let mut one = Mirror::default();
    one.follow(&mut single, 20 * SECOND).await?;
    shared.is_over.set(true);

    let values = insist(&net, async || stored(&client, "k/").await).await;
    for watch in watches {
        watch.await??.check("a watch", &values)?;
    }
    one.check("the watch of a key", &stored(&client, "k/1.1").await?)?;
    passes.await??.check("a pass", &stored(&client, "").await?)
}

#[test]
fn readers_end_with_the_last_state_of_each_key() {
    cluster(3, 3).faults(Faults::random()).seeds(0..3).run(play);
}

#[test]
fn readers_of_several_nodes_end_with_the_last_state_of_each_key() {
    cluster(5, 3).faults(Faults::random()).seeds(0..2).run(play);
}
