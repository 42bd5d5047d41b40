//! Runs Lua scripts on threads of their own, against a copy of one key's state.
//!
//! `sandbox.rs` is one interpreter with its limits, and `sandbox.lua` is all that a script can
//! reach. `values.rs` converts between Lua's values and replies.

mod cache;
mod sandbox;
mod values;

use std::sync::{Arc, Mutex, mpsc};

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_front::Boxed;
use tokio::sync::oneshot;

use self::cache::Cache;
use self::sandbox::Sandbox;
use crate::command::{Context, State};
use crate::lock;
use crate::resp::Reply;
use crate::script::{Call, Scripts};

/// With two, one slow script does not stop all others.
const THREADS: usize = 2;
/// Lua nests up to 200 C calls, and some have buffers on the stack.
const STACK_BYTES: usize = 16 << 20;
/// How many owners' interpreters a thread keeps.
const SANDBOXES: usize = 8;
const MAX_SOURCE_LEN: usize = 256 << 10;
const NO_THREAD: Reply = Reply::error("TRYAGAIN the node cannot start a thread for scripts");

type Ran = Result<(State, Reply), Reply>;
type Work = Box<dyn FnOnce(&mut Sandbox) -> Ran + Send>;

struct Job {
    owner: String,
    work: Work,
    answer: oneshot::Sender<Ran>,
}

#[derive(Default)]
pub(crate) struct Interpreters {
    cache: Mutex<Cache>,
    /// The threads start with the first script, and end when this is dropped. The waves of all
    /// connections bound the queue.
    jobs: Mutex<Option<mpsc::Sender<Job>>>,
}

impl Interpreters {
    async fn submit(&self, owner: String, work: Work) -> Ran {
        let (answer, answered) = oneshot::channel();
        {
            let mut jobs = lock(&self.jobs);
            if jobs
                .get_or_insert_with(start_threads)
                .send(Job {
                    owner,
                    work,
                    answer,
                })
                .is_err()
            {
                *jobs = None;
            }
        }
        answered.await.unwrap_or(Err(NO_THREAD))
    }
}

impl Scripts for Interpreters {
    fn remember(&self, source: &[u8]) -> Result<String, Reply> {
        check_len(source)?;
        Ok(lock(&self.cache).insert(source))
    }

    fn find(&self, name: &[u8]) -> Option<Bytes> {
        lock(&self.cache).find(name)
    }

    fn forget_all(&self) {
        *lock(&self.cache) = Cache::default();
    }

    fn check(&self, owner: String, source: Bytes) -> Boxed<'_, Result<(), Reply>> {
        boxed(async move {
            check_len(&source)?;
            let compile =
                move |it: &mut Sandbox| it.compile(&source).map(|_| (State::default(), Reply::OK));
            self.submit(owner, Box::new(compile)).await.map(drop)
        })
    }

    fn run(&self, call: Arc<Call>, state: State, cx: Context) -> Boxed<'_, Ran> {
        boxed(self.submit(
            call.owner.clone(),
            Box::new(move |it| it.run(call, state, cx)),
        ))
    }
}

fn check_len(source: &[u8]) -> Result<(), Reply> {
    (source.len() <= MAX_SOURCE_LEN)
        .then_some(())
        .ok_or(Reply::error(
            "ERR script exceeds maximum allowed size (256 KiB)",
        ))
}

fn start_threads() -> mpsc::Sender<Job> {
    let (sender, jobs) = mpsc::channel();
    let jobs = Arc::new(Mutex::new(jobs));
    for _ in 0..THREADS {
        let (jobs, thread) = (jobs.clone(), std::thread::Builder::new());
        // Without any thread the channel closes, and the next script tries again.
        let _ = thread
            .name("dunlin-lua".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || work(&jobs));
    }
    sender
}

fn work(jobs: &Mutex<mpsc::Receiver<Job>>) {
    // The most recently used one comes first.
    let mut sandboxes: Vec<(String, Sandbox)> = Vec::new();
    for Job {
        owner,
        work,
        answer,
    } in std::iter::from_fn(|| lock(jobs).recv().ok())
    {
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
