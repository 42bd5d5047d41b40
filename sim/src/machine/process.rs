//! `Process`: a running server with all its tasks.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Context;

use tokio::task::LocalSet;

use super::Machine;

/// A running server. Dropping it is a crash: all its tasks end at once, and the disk may lose what
/// was not synced.
pub(super) struct Process {
    machine: Rc<Machine>,
    tasks: Option<LocalSet>,
}

impl Process {
    pub(super) fn start(machine: Rc<Machine>) -> Self {
        machine.hardware().mount();
        let tasks = LocalSet::new();
        tasks.spawn_local(machine.clone().live());
        Self {
            machine,
            tasks: Some(tasks),
        }
    }

    /// Lets the tasks do what they can do now.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) {
        if let Some(tasks) = &mut self.tasks {
            // It is never ready, because the server runs for ever.
            let _ = Pin::new(tasks).poll(context);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let engine = self.machine.before_crash();
        self.tasks = None;
        self.machine.after_crash(engine);
    }
}
