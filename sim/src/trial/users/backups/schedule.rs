//! Backups by a schedule. Two clients take turns as nodes do, and die at any moment.

use std::ops::Range;
use std::time::Duration;

use dunlin_backup::{Error, Progress, Run, Scheduler, edit_schedules, list, mark_target, verify};
use dunlin_protocol::system::Schedule;
use dunlin_protocol::{NodeId, Tick};
use tokio::time::timeout;

use super::Backups;
use crate::random::Random;
use crate::trial::invariant::Invariant;

const TARGET: &str = "memory";
const PERIOD: Duration = Duration::from_secs(4);
const KEPT_RUNS: usize = 2;

impl Backups {
    /// Does a node's work. A rollback or a recovery may have lost the schedule.
    async fn take_turn(&self, node: u64) -> Result<Schedule, Error> {
        let mut new = Schedule::default();
        (new.id, new.period, new.keep_counts) =
            (self.client.draw_op_id(), PERIOD, (KEPT_RUNS, 0, 0));
        let ensure = |all: &mut dunlin_protocol::system::Schedules| {
            all.by_target
                .entry(TARGET.to_owned())
                .or_insert(new.clone())
                .clone()
        };
        let before = edit_schedules(&self.client, ensure).await?;
        mark_target(&self.store, &before).await?;
        let store = self.store.clone();
        let scheduler = Scheduler {
            client: &self.client,
            node: NodeId(node),
            open: &move |_, _| Ok(store.clone()),
            secret: [0; 32],
            log: &drop,
        };
        Box::pin(scheduler.work()).await?;
        edit_schedules(&self.client, ensure).await
    }

    pub(super) async fn take_turns(&self, node: u64, mut random: Random) {
        while self.journal.is_busy.get() {
            let life = if random.chance(0.2) {
                random.millis(10, 2_000)
            } else {
                Duration::from_secs(30)
            };
            timeout(life, Box::pin(self.take_turn(node))).await.ok();
            self.journal.pause(random.millis(500, 3_000)).await;
        }
    }

    /// Returns the next complete run, once all that the prunes have left is verified.
    pub(super) async fn await_schedule(&self) -> Option<(Run, Range<Tick>)> {
        let (journal, began) = (&self.journal, self.journal.now());
        let newest = async || list(&self.store, 1).await.ok()?.runs.pop();
        let earlier = newest().await.map(|it| it.id);
        let run = loop {
            let ended = Box::pin(self.take_turn(1)).await;
            let is_complete = ended
                .as_ref()
                .is_ok_and(|it| it.failures == 0 && it.claim.is_none());
            match newest()
                .await
                .filter(|it| Some(it.id) != earlier && it.skipped.is_empty())
            {
                Some(run) if is_complete => break run,
                _ => journal.remark(|| format!("no scheduled backup yet: {ended:?}")),
            }
            journal.pause(PERIOD / 4).await;
        };
        match verify(&self.store, usize::MAX, &Progress::default()).await {
            Ok(found) if found.damaged.is_empty() => {}
            found => {
                journal.fail(Invariant::ReadersFollow.broken(format!("after a prune: {found:?}")))
            }
        }
        Some((run, began..journal.now()))
    }
}
