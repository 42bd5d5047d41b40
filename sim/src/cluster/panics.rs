//! `Watch`: notices every panic in a simulation, also those in tasks that nobody waits for.

use std::cell::RefCell;
use std::future::poll_fn;
use std::panic;
use std::sync::Once;
use std::task::{Poll, Waker};

thread_local! {
    /// The simulation that this thread runs.
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
}

#[derive(Default)]
struct Running {
    seed: u64,
    /// The first panic, with its place.
    said: Option<String>,
    waiting: Option<Waker>,
}

/// Watches for panics on this thread until it is dropped. They are not printed, because the
/// simulation reports them.
pub(super) struct Watch(());

impl Watch {
    pub(super) fn begin(seed: u64) -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let usual = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                let message = info.payload_as_str().unwrap_or("the test panicked");
                let place = info.location().map(|at| format!("\nat {at}"));
                let is_ours = note(&(message.to_owned() + &place.unwrap_or_default()));
                if !is_ours || cfg!(panic = "abort") {
                    usual(info);
                }
            }));
        });
        RUNNING.set(Some(Running {
            seed,
            ..Running::default()
        }));
        Self(())
    }

    /// Returns the first panic so far.
    pub(super) fn said(&self) -> Option<String> {
        RUNNING.with_borrow(|running| running.as_ref()?.said.clone())
    }

    pub(super) async fn panicked(&self) -> String {
        poll_fn(|context| {
            RUNNING.with_borrow_mut(|running| match running {
                Some(Running {
                    said: Some(said), ..
                }) => Poll::Ready(said.clone()),
                Some(running) => {
                    running.waiting = Some(context.waker().clone());
                    Poll::Pending
                }
                None => Poll::Pending,
            })
        })
        .await
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        RUNNING.set(None);
    }
}

/// Notes a panic. Returns `false` if this thread runs no simulation.
fn note(what: &str) -> bool {
    let noted = RUNNING.try_with(|running| {
        let mut running = running.try_borrow_mut().ok()?;
        let running = running.as_mut()?;
        if cfg!(panic = "abort") {
            eprintln!("seed {}:", running.seed);
        }
        running.said.get_or_insert_with(|| what.to_owned());
        if let Some(waiting) = running.waiting.take() {
            waiting.wake();
        }
        Some(())
    });
    matches!(noted, Ok(Some(())))
}
