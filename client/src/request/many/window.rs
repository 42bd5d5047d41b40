//! `Window`: a bounded number of batches and single requests in flight, with results in order.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use dunlin_protocol::message::Batch;

use super::{Batched, InOrder};
use crate::Boxed;
use crate::error::Error;
use crate::task::{Task, boxed};
use crate::trace::inherit;

/// Maximum weight of the requests whose results have not been taken. A plain request weighs 1.
const MAX_WEIGHT: usize = 4 * Batch::MAX_KEYS;

/// Maximum number of single requests that are in flight, or whose results wait.
const MAX_SINGLES: usize = 64;

/// The weight of a request that is known to be single. It may hold a large value.
pub(super) const SINGLE_WEIGHT: usize = MAX_WEIGHT / MAX_SINGLES;

/// The weight of each request of a slice, and the future of their results.
pub(super) type Slice<T, R> = (Vec<usize>, Boxed<'static, Vec<Batched<T, R>>>);

/// The result of a request, by who has ended it.
pub(super) enum Ended<T, S> {
    InBatch(Result<T, Error>),
    Singly(S),
}

/// Requests of type `R`, for which a batch has results of type `T`.
pub(super) struct Window<T, R: IntoFuture> {
    /// The weight of each request in the window, and their sum.
    weights: VecDeque<usize>,
    weight: usize,
    is_exhausted: bool,
    slices: VecDeque<Task<Vec<Batched<T, R>>>>,
    /// The results of the slices that have ended.
    results: InOrder<Ended<T, R::Output>>,
}

impl<T, R> Window<T, R>
where
    T: Send + 'static,
    R: IntoFuture<Output: Send, IntoFuture: Send> + Send + 'static,
{
    pub(super) fn new() -> Self {
        Self {
            weights: VecDeque::new(),
            weight: 0,
            is_exhausted: false,
            slices: VecDeque::new(),
            results: InOrder::new(MAX_SINGLES),
        }
    }

    /// Returns the next result. `next_slice` returns further requests with the weight of one batch,
    /// or no requests at the end.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        next_slice: &mut dyn FnMut() -> Slice<T, R>,
    ) -> Poll<Option<Ended<T, R::Output>>> {
        while !self.is_exhausted && self.weight + Batch::MAX_KEYS <= MAX_WEIGHT {
            let (weights, slice) = next_slice();
            self.is_exhausted = weights.is_empty();
            if !self.is_exhausted {
                self.weight += weights.iter().sum::<usize>();
                self.weights.extend(weights);
                self.slices.push_back(Task::spawn(inherit(slice)));
            }
        }
        if !self.results.is_ready() {
            self.collect(context);
        }
        let ended = ready!(self.results.poll_next(context));
        if ended.is_some() {
            self.weight -= self.weights.pop_front().unwrap_or_default();
        } else if !self.slices.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(ended)
    }

    /// Takes the results of the slices that have ended.
    fn collect(&mut self, context: &mut Context<'_>) {
        while let Some(slice) = self.slices.front_mut()
            && let Poll::Ready(all) = Pin::new(slice).poll(context)
        {
            self.slices.pop_front();
            for request in all {
                let send = |it: Box<R>| boxed(async move { Ended::Singly((*it).await) });
                self.results.push(request, Ended::InBatch, send);
            }
        }
    }
}
