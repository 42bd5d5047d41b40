//! `InOrder`: sends the requests that a batch did not finish, and returns all results in order.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::{Batched, Started};
use crate::Boxed;
use crate::error::Error;
use crate::request::{Write, Written};
use crate::task::{Task, boxed};
use crate::trace::inherit;

/// The results of batched requests, each converted to a `T`.
///
/// Single requests begin only when one of their results is due, and then only a few. So a caller
/// that takes no results holds few values.
#[non_exhaustive]
pub struct InOrder<T> {
    max_singles: usize,
    slots: VecDeque<Slot<T>>,
    waiting: VecDeque<Boxed<'static, T>>,
    singles: VecDeque<Task<T>>,
}

enum Slot<T> {
    Done(T),
    /// A retry that is in flight.
    Resumed(Boxed<'static, T>),
    /// The next single request has the result.
    Single,
}

impl<T: Send + 'static> InOrder<T> {
    /// Creates a queue with at most this many single requests in flight or with a waiting result.
    pub fn new(max_singles: usize) -> Self {
        Self {
            max_singles,
            slots: VecDeque::new(),
            waiting: VecDeque::new(),
            singles: VecDeque::new(),
        }
    }

    /// Adds a request. `convert` gets its result, or else `send` gets the request in its turn.
    pub fn push<B, R: Send + 'static>(
        &mut self,
        request: Batched<B, R>,
        convert: impl FnOnce(Result<B, Error>) -> T,
        send: impl FnOnce(Box<R>) -> Boxed<'static, T>,
    ) {
        self.slots.push_back(match request {
            Batched::Done(result) => Slot::Done(convert(result)),
            Batched::Single(request) => {
                self.waiting.push_back(send(request));
                Slot::Single
            }
        });
    }

    /// Like [`push`](Self::push), for a write that may be in flight.
    pub fn push_started(
        &mut self,
        write: Started,
        convert: impl FnOnce(Result<Written, Error>) -> T + Send + 'static,
        send: impl FnOnce(Box<Write>) -> Boxed<'static, T>,
    ) {
        match write {
            Started::Settled(write) => self.push(write, convert, send),
            Started::Resumed(retry) => {
                let retry = boxed(async { convert(retry.await) });
                self.slots.push_back(Slot::Resumed(retry));
            }
        }
    }

    /// Whether the next result came with its batch, and so needs no wait.
    pub fn is_ready(&self) -> bool {
        matches!(self.slots.front(), Some(Slot::Done(_)))
    }

    /// Returns the next result, or `None` if all are taken.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Like [`next`](Self::next). It starts the single requests even if nobody polls it again.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        while !self.is_ready()
            && self.singles.len() < self.max_singles
            && let Some(single) = self.waiting.pop_front()
        {
            self.singles.push_back(Task::spawn(inherit(single)));
        }
        let ended = match self.slots.front_mut() {
            Some(Slot::Resumed(retry)) => Some(ready!(retry.as_mut().poll(context))),
            Some(Slot::Single) => {
                let ended = ready!(Pin::new(&mut self.singles[0]).poll(context));
                self.singles.pop_front();
                Some(ended)
            }
            _ => None,
        };
        Poll::Ready(match self.slots.pop_front() {
            Some(Slot::Done(result)) => Some(result),
            _ => ended,
        })
    }
}
