//! `Group`: tasks that run at the same time.

use std::future::IntoFuture;

use tokio::task::{JoinHandle, spawn_local};

use super::Error;

/// Tasks of a test that run at the same time. They continue if the group is dropped.
pub struct Group<T> {
    tasks: Vec<JoinHandle<Result<T, Error>>>,
}

impl<T: 'static> Group<T> {
    pub(super) fn spawn<E, F>(tasks: impl Iterator<Item = F>) -> Self
    where
        E: Into<Error>,
        F: IntoFuture<Output = Result<T, E>, IntoFuture: 'static>,
    {
        let spawn = |task: F| {
            let task = task.into_future();
            spawn_local(async move { task.await.map_err(Into::into) })
        };
        Self {
            tasks: tasks.map(spawn).collect(),
        }
    }

    /// Waits for all tasks, and returns their results in order.
    ///
    /// # Errors
    /// Fails with the first error, in the order of the tasks. Under faults, errors are normal: use
    /// [`results`](Self::results) if they are no reason to fail.
    pub async fn join(self) -> Result<Vec<T>, Error> {
        self.results().await.into_iter().collect()
    }

    /// Waits for all tasks, and returns their results in order, including errors.
    pub async fn results(self) -> Vec<Result<T, Error>> {
        let mut results = Vec::with_capacity(self.tasks.len());
        for task in self.tasks {
            results.push(match task.await {
                Ok(result) => result,
                Err(join) if join.is_panic() => std::panic::resume_unwind(join.into_panic()),
                Err(join) => Err(join.into()),
            });
        }
        results
    }
}
