//! `Watcher`: keeps a copy of a keyspace by watching it, throughout the run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Entry, Key, WatchEvent};
use dunlin_protocol::{Status, Tick};

use crate::random::Random;
use crate::trial::journal::facts::View;
use crate::trial::journal::value::verified;
use crate::trial::journal::{Journal, RETRY};
use crate::trial::part::Part;
use crate::trial::plan::keys::PREFIX;

/// How long a watch may take to follow a healthy cluster. It waits 30 s for a replica that is gone.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(60);

pub(in crate::trial) struct Watcher {
    journal: Rc<Journal>,
    space: usize,
    /// The numbers of its keys.
    keys: Vec<usize>,
    copy: RefCell<BTreeMap<Key, Entry>>,
}

impl Watcher {
    /// Begins to watch all keys of a keyspace, or a single one.
    pub(in crate::trial) async fn start(
        journal: Rc<Journal>,
        number: usize,
        mut random: Random,
    ) -> Rc<Self> {
        let client = journal.connect(number, |_| ()).await;
        let key = journal.plan.rounds[0].hot.start;
        let space = journal.plan.keys[key].space;
        let keys = if random.chance(0.15) {
            vec![key]
        } else {
            journal.keys_in(space, PREFIX.as_bytes())
        };
        let watcher = Rc::new(Self {
            journal,
            space,
            keys,
            copy: RefCell::default(),
        });
        tokio::task::spawn_local(watcher.clone().follow(client, random));
        watcher
    }

    /// Follows the changes. Some watchers often stop, and resume from their token.
    async fn follow(self: Rc<Self>, client: Client, mut random: Random) {
        let (journal, mut token) = (&self.journal, None);
        let restlessness = random.weighted(&[(2, 0.0), (1, 0.05), (1, 0.3)]);
        loop {
            let begin = async || {
                let client = client.in_keyspace(&journal.name_of(self.space));
                let watch = match self.keys[..] {
                    [key] => client.watch(journal.plan.keys[key].name.to_bytes()),
                    _ => client.watch_prefix(PREFIX),
                };
                watch.initial().resume(token.clone()).await
            };
            let mut watch = journal.insist("watch", begin).await;
            let (name, began) = (watch.client().keyspace().to_owned(), journal.now());
            // A reader may save its token less often than its copy.
            let mut checkpoint = (token.is_none() && random.chance(0.5)).then(|| watch.token());
            loop {
                match watch.next().await.expect("a watch ends with an error") {
                    Ok(event) => {
                        match event {
                            WatchEvent::Reset if random.chance(0.5) => {
                                checkpoint = Some(watch.token());
                            }
                            WatchEvent::Put(_) | WatchEvent::Delete { .. } => {}
                            _ => checkpoint = None,
                        }
                        self.apply(event)
                    }
                    Err(error) => {
                        // A rollback may give its keyspace another name (docs/protocol.md 2.11).
                        let renames = error.status() == Status::UnknownKeyspace;
                        // Version 2 has no former names, so a rename beside the loss of a log's
                        // unsynced end looks the same.
                        let machines = &journal.net.world().machines;
                        let seems_undone = began < journal.facts.borrow().upgraded_at
                            && watch.client().keyspace() != name
                            && journal.plan.sync_interval.is_some()
                            && machines.iter().any(|it| !it.power_losses().is_empty());
                        let is_undone = renames
                            && (seems_undone || !journal.facts.borrow().upheavals.is_empty());
                        // All its nodes have answered as another cluster, and the error says so.
                        let is_foreign = error.status() == Status::ClusterMismatch
                            && journal
                                .acted
                                .borrow()
                                .iter()
                                .any(|it| it.has(Part::EmptyVolumes));
                        if !is_undone && !is_foreign {
                            journal.fail(format!("a watch ends: {error}"));
                        }
                        break journal.pause(RETRY).await;
                    }
                }
                if random.chance(restlessness) {
                    break;
                }
            }
            let saved = checkpoint.unwrap_or_else(|| watch.token()).to_string();
            token = Some(saved.parse().expect("a token can be read"));
            drop(watch);
            journal.pause(random.millis(0, 200)).await;
        }
    }

    fn apply(&self, event: WatchEvent) {
        self.journal.remark(|| match &event {
            WatchEvent::Put(entry) => format!("a watch gets {} at {:?}", entry.key, entry.version),
            other => format!("a watch gets {other:?}"),
        });
        match event {
            WatchEvent::Put(entry) => {
                self.copy.borrow_mut().insert(entry.key.clone(), entry);
                self.journal.act(Part::Watches);
            }
            WatchEvent::Delete { key, .. } => drop(self.copy.borrow_mut().remove(&key)),
            WatchEvent::Reset => self.copy.borrow_mut().clear(),
            WatchEvent::Progress {
                fresh: Some(age), ..
            } if self.journal.rest_left().is_zero() => {
                self.note(
                    Tick(0) + self.journal.net.elapsed().saturating_sub(age),
                    false,
                );
            }
            _ => {}
        }
    }

    /// Whether the copy has what the replicas held of a key at the end of the round. A value that
    /// expires may be there or not.
    fn is_current(&self, key: usize) -> bool {
        let (facts, copy) = (self.journal.key(key), self.copy.borrow());
        let (_, head) = facts.calms.last().expect("the round has ended");
        match copy.get(&facts.subject.name) {
            Some(entry) => {
                entry.version == head.version
                    || entry.expires_at.is_some() && head.version.is_zero()
            }
            None => head.tombstone || head.expires_at.is_some(),
        }
    }

    fn note(&self, vouched: Tick, is_final: bool) {
        for key in self.keys.iter().copied() {
            let entry = self
                .copy
                .borrow()
                .get(&self.journal.plan.keys[key].name)
                .cloned();
            let version = entry.as_ref().map(|it| it.version);
            let view = View {
                vouched,
                at: self.journal.now(),
                restored: None,
                version,
                value: entry.filter(Entry::has_value).map(|it| verified(&it.value)),
                is_final,
            };
            self.journal.key(key).views.push(view);
        }
    }

    /// Gives the watch time to reach the last state of each key, and notes what it has.
    pub(in crate::trial) async fn audit(&self) {
        let began = self.journal.now();
        while !self.keys.iter().all(|key| self.is_current(*key))
            && self.journal.now() < began + FOLLOWS_WITHIN
        {
            self.journal.pause(RETRY).await;
        }
        self.note(began, true);
    }
}
