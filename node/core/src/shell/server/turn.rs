//! [`Turn`]: a node handles all that has arrived together, and then writes its sockets and its log.
//! It never waits for more (docs/decisions/turns.md).

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use dunlin_protocol::Now;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::driver::Driver;
use crate::core::{Input, Node};
use crate::shell::thread::{AbortOnDrop, spawn_local};

/// Maximum number of inputs in a group. It bounds how long the first one waits for the last.
const MAX_GROUP: usize = 64;

/// The tasks that a message passes on its way out: its stream's writer, and its connection.
const SENDING_TASKS: usize = 2;

/// The state of the present turn.
#[derive(Default)]
pub(super) struct Turn {
    /// Notified at the first input of a turn.
    began: Rc<Notify>,
    is_open: Cell<bool>,
    /// The steps of operations that have arrived, from any connections, and are not handled yet.
    group: RefCell<Vec<Input>>,
}

impl Driver {
    /// Starts the tasks that every write wakes. Within [`run_parts`](Self::run_parts), they would
    /// have all other parts polled, too. They do not keep the driver alive.
    pub(super) fn spawn_busy_parts(self: &Rc<Self>) -> [AbortOnDrop; 2] {
        let (driver, began) = (Rc::downgrade(self), self.turn.began.clone());
        let turns = spawn_local(async move {
            loop {
                began.notified().await;
                // Peers get their requests before the log writer competes for the processor.
                for _ in 0..SENDING_TASKS {
                    driver.upgrade().inspect(|it| it.handle_group());
                    queue_again().await;
                }
                driver.upgrade().inspect(|it| it.end_turn());
            }
        });
        let (driver, progressed) = (Rc::downgrade(self), self.writer.progressed());
        let progress = spawn_local(async move {
            loop {
                progressed.notified().await;
                if let Some(driver) = driver.upgrade() {
                    driver.take_in(driver.writer.take_progress());
                }
            }
        });
        [turns, progress].map(AbortOnDrop)
    }

    /// Adds an input to the group. One that does not fit there is handled at once, after the group.
    #[inline]
    pub(super) fn take(&self, input: Input) {
        if let Some(interceptor) = self.interceptor.get().filter(|it| it.wants(&input)) {
            return interceptor.hold(input);
        }
        if !self.turn.is_open.replace(true) {
            self.turn.began.notify_one();
            self.writer.begin_turn();
        }
        let Some(step) = Node::timed_step(&input) else {
            let mut group = self.turn.group.borrow_mut();
            group.push(input);
            if group.len() >= MAX_GROUP {
                drop(group);
                self.handle_group();
            }
            return;
        };
        self.handle_group();
        self.with_node(|node, now| {
            let began = Instant::now();
            node.handle(now, input, &mut &*self);
            node.note_step(step, began.elapsed());
        });
    }

    fn handle_group(&self) {
        let group = &mut *self.turn.group.borrow_mut();
        if !group.is_empty() {
            self.with_node(|node, now| node.handle_group(now, group, &mut &*self));
        }
    }

    /// Reads the clocks, and lets the node handle inputs.
    #[inline]
    fn with_node(&self, handle: impl FnOnce(&mut Node, Now)) {
        let (now, node) = (self.now(), &mut *self.node.borrow_mut());
        if node.sees_clock_step(now) {
            let total = (self.suspended)();
            node.note_suspend(total.saturating_sub(self.was_suspended.replace(total)));
        }
        let watch = |is_busy| self.watch.as_ref().map_or((), |watch| watch(is_busy));
        watch(true);
        handle(node, now);
        watch(false);
        if let Some(hooks) = self.hooks.get() {
            (hooks.observe)(node);
        }
    }

    /// Ends the turn once all inputs that have arrived are handled. Only then does the log writer
    /// start, so it writes them in one batch.
    fn end_turn(&self) {
        self.handle_group();
        self.turn.is_open.set(false);
        self.writer.end_turn();
        self.engine.end_turn();
        let wanted = self.node.borrow().next_timeout();
        if wanted < self.alarm.get() {
            self.alarm.set(wanted);
            self.earlier.notify_one();
        }
    }
}

/// Lets the tasks run that are ready. Unlike `yield_now`, it makes no system call.
async fn queue_again() {
    let mut is_queued = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_queued, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
