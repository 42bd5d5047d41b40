//! [`Interceptor`]: where a chaos test gets between a node and its connections.

use std::rc::Rc;

use dunlin_protocol::message::ClientReply;
use dunlin_protocol::{NodeId, Outcome};

use super::{Probe, Server};
use crate::core::{Input, ReplyTo};
use crate::shell::transport::Receiver;

/// Observes a node, and delays some of its inputs.
pub trait Interceptor {
    /// Sees each input before the node. Returns whether it goes to [`hold`](Self::hold) instead.
    fn wants(&self, input: &Input) -> bool;
    /// Keeps an input for [`Probe::deliver`].
    fn hold(&self, input: Input);
    /// Sees each reply to a client. It must not use a [`Probe`], because the node is busy.
    fn replied(&self, to: ReplyTo, reply: &ClientReply);
    /// Returns the outcome that a client gets in place of the node's reply, if any.
    fn replacement(&self, _to: ReplyTo) -> Option<Outcome> {
        None
    }
}

impl Server {
    /// Installs an interceptor.
    ///
    /// # Panics
    /// If called twice.
    #[doc(hidden)]
    pub fn intercept(&self, interceptor: Rc<dyn Interceptor>) {
        let is_first = self.driver.interceptor.set(interceptor).is_ok();
        assert!(is_first, "a node has one interceptor");
    }
}

impl Probe {
    /// Gives the node an input. The interceptor sees it again.
    #[doc(hidden)]
    pub fn deliver(&self, input: Input) {
        if let Some(driver) = self.driver.upgrade() {
            driver.receive(input);
        }
    }

    /// Makes the node send reads below a quorum to these replicas first.
    #[doc(hidden)]
    pub fn prefer_stale(&self, nodes: Vec<NodeId>) {
        if let Some(driver) = self.driver.upgrade() {
            driver.node.borrow_mut().prefer_stale(nodes);
        }
    }
}
