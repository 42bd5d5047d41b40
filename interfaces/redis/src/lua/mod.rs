//! Runs Lua scripts on threads of their own, against copies of their keys' states.
//!
//! `sandbox.rs` is one interpreter with its limits, and `sandbox.lua` is all that a script can
//! reach. `library.rs` has its helpers. `values.rs` converts between Lua's values and replies,
//! `json.rs` is `cjson`, and `patterns.rs` bounds pattern matching.

mod cache;
mod json;
mod library;
mod patterns;
mod queue;
mod sandbox;
mod values;

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_front::{Boxed, Budget};
use tokio::sync::oneshot;

use self::cache::Cache;
use self::queue::Queue;
use self::sandbox::{MAX_MEMORY, Sandbox, exceeded};
use crate::command::{Context, State};
use crate::lock;
use crate::resp::Reply;
use crate::script::{Call, Scripts};

/// One more than an owner may use, so that it cannot block other owners.
const THREADS: usize = queue::MOST_RUNNING + 1;
/// Lua nests up to 200 C calls, and some have buffers on the stack.
const STACK_BYTES: usize = 16 << 20;
/// How many owners' interpreters a thread keeps.
const SANDBOXES: usize = 8;
const MAX_SOURCE_LEN: usize = 256 << 10;
/// The heap that a script may use without a reservation.
const FREE_MEMORY: usize = 8 << 20;
const NO_MEMORY: Reply =
    Reply::error("OOM the script does not fit into redis.memory_bytes now. Nothing was changed");
const NO_THREAD: Reply = Reply::error("TRYAGAIN the node cannot start a thread for scripts");

type Ran = Result<(Vec<State>, Reply), Reply>;
type Work = Box<dyn FnOnce(&mut Sandbox) -> Ran + Send>;

struct Job {
    work: Work,
    answer: oneshot::Sender<Ran>,
}

#[derive(Default)]
pub(crate) struct Interpreters {
    cache: Mutex<Cache>,
    /// The threads start with the first script, and end when this is dropped. The waves of all
    /// connections bound the queue.
    jobs: Arc<Queue<Job>>,
}

impl Drop for Interpreters {
    fn drop(&mut self) {
        self.jobs.close();
    }
}

impl Interpreters {
    async fn submit(&self, owner: String, work: Work) -> Ran {
        // Each thread has a reference.
        for _ in Arc::strong_count(&self.jobs)..=THREADS {
            let (jobs, thread) = (self.jobs.clone(), std::thread::Builder::new());
            let thread = thread.name("dunlin-lua".to_owned()).stack_size(STACK_BYTES);
            if thread.spawn(move || serve(&jobs)).is_err() && Arc::strong_count(&self.jobs) == 1 {
                return Err(NO_THREAD);
            }
        }
        let (answer, answered) = oneshot::channel();
        self.jobs.push(owner, Job { work, answer });
        answered.await.unwrap_or(Err(NO_THREAD))
    }
}

impl Scripts for Interpreters {
    fn remember(&self, owner: String, source: &[u8]) -> Result<String, Reply> {
        check_len(source)?;
        Ok(lock(&self.cache).insert(owner, source))
    }

    fn find(&self, name: &[u8]) -> Option<Bytes> {
        lock(&self.cache).find(name)
    }

    fn name_of(&self, source: &[u8]) -> String {
        cache::sha1_hex(source)
    }

    fn count(&self, owner: &str) -> usize {
        lock(&self.cache).count(owner)
    }

    fn forget(&self, owner: Option<&str>) {
        lock(&self.cache).flush(owner);
    }

    fn check(&self, owner: String, source: Bytes) -> Boxed<'_, Result<(), Reply>> {
        boxed(async move {
            check_len(&source)?;
            let compile =
                move |it: &mut Sandbox| it.compile(&source).map(|_| (Vec::new(), Reply::OK));
            self.submit(owner, Box::new(compile)).await.map(drop)
        })
    }

    fn run(
        &self,
        call: Arc<Call>,
        states: Vec<State>,
        cx: Context,
        budget: Budget,
    ) -> Boxed<'_, Ran> {
        let owner = call.owner.clone();
        let work = move |sandbox: &mut Sandbox| run_within(sandbox, &call, &states, cx, &budget);
        boxed(self.submit(owner, Box::new(work)))
    }
}

/// Runs a script with a small heap. If that aborts it, it has had no effect, and runs again with
/// the largest heap that can be reserved.
fn run_within(
    sandbox: &mut Sandbox,
    call: &Arc<Call>,
    states: &[State],
    cx: Context,
    budget: &Budget,
) -> Ran {
    let mut run = |heap| match sandbox.run(call.clone(), states.to_vec(), cx, heap) {
        Err(abort) if heap < MAX_MEMORY && abort == exceeded("memory") => None,
        ran => Some(ran),
    };
    let again = || {
        let reserve = |heap| Some((heap, budget.try_reserve(heap).ok()?));
        [1, 2, 4]
            .into_iter()
            .find_map(|it| reserve(MAX_MEMORY / it))
    };
    run(FREE_MEMORY)
        .or_else(|| again().and_then(|(heap, _reserved)| run(heap)))
        .unwrap_or(Err(NO_MEMORY))
}

fn check_len(source: &[u8]) -> Result<(), Reply> {
    (source.len() <= MAX_SOURCE_LEN)
        .then_some(())
        .ok_or(Reply::error(
            "ERR script exceeds maximum allowed size (256 KiB)",
        ))
}

fn serve(jobs: &Queue<Job>) {
    // The most recently used one comes first.
    let mut sandboxes: Vec<(String, Sandbox)> = Vec::new();
    while let Some((turn, Job { work, answer })) = jobs.pop() {
        let owner = turn.owner.clone();
        let sandbox = match sandboxes.iter().position(|it| it.0 == owner) {
            Some(at) => Ok(sandboxes.remove(at).1),
            None => Sandbox::new().map_err(Reply::err),
        };
        let ran = sandbox.and_then(|mut sandbox| {
            let ran = work(&mut sandbox);
            if sandbox.is_reusable() {
                sandboxes.truncate(SANDBOXES - 1);
                sandboxes.insert(0, (owner, sandbox));
            }
            ran
        });
        // The listener may have stopped.
        let _ = answer.send(ran);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_heap_needs_a_reservation() {
        dunlin_tidy::deadline();
        let (scripts, budget) = (Arc::new(Interpreters::default()), Budget::new(128 << 20));
        let run = async |len: i64| {
            let call = Call {
                scripts: scripts.clone(),
                owner: String::new(),
                source: format!("return #('a'):rep({len})").into(),
                keys: Vec::new(),
                distinct_keys: Vec::new(),
                arguments: Vec::new(),
                write_refusal: None,
            };
            let cx = Context::default();
            let ran = scripts.run(call.into(), Vec::new(), cx, budget.clone());
            ran.await.map(|it| it.1)
        };
        assert_eq!(run(9_000_000).await, Ok(Reply::Integer(9_000_000)));
        let _all = Vec::from_iter(std::iter::from_fn(|| budget.try_reserve(1 << 18).ok()));
        assert_eq!(run(9_000).await, Ok(Reply::Integer(9_000)));
        assert_eq!(run(9_000_000).await, Err(NO_MEMORY));
    }
}
