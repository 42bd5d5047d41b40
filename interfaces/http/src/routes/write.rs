//! `Plan`: what requests say about a write, and how it is carried out.

use std::time::Duration;

use axum::http::request::Parts;
use bytes::Bytes;
use dunlin_client::{
    Client, Condition, Consistency, Error, Key, Level, Refusal, RegionalReceipt, Stamp, Status,
    Write, Written,
};
use dunlin_front::Deadline;

use super::{App, TIMEOUT};
use crate::id::Id;
use crate::problem::Problem;
use crate::receipt;
use crate::request::{Conditions, Evaluation, Query, operation_id};

/// What a request says about any write.
pub(super) struct Plan {
    pub(super) key: Bytes,
    pub(super) level: Option<Consistency>,
    pub(super) timeout: Duration,
    pub(super) deadline: Deadline,
    conditions: Conditions,
    pub(super) id: Option<Id>,
    wants_receipt: bool,
}

/// A write that was applied.
pub(super) struct Done {
    pub(super) written: Written,
    /// Whether the key certainly had no value before.
    pub(super) is_new: bool,
}

/// Returns the header `Dunlin-Superseded`, if it applies to a write.
pub(super) fn superseded(written: Written) -> Option<[(&'static str, &'static str); 1]> {
    written
        .is_superseded
        .then_some([("dunlin-superseded", "true")])
}

impl Plan {
    /// Reads the parameters and headers that all writes have. Takes the last parameters.
    pub(super) fn of(
        app: &App,
        key: Bytes,
        head: &Parts,
        mut query: Query,
    ) -> Result<Self, Problem> {
        let timeout = query.timeout(app.longest_timeout)?.unwrap_or(TIMEOUT);
        let plan = Self {
            key,
            level: query.level()?,
            timeout,
            deadline: Deadline::after(timeout),
            conditions: Conditions::of(&head.headers)?,
            id: operation_id::of_write(&head.headers, &mut query)?,
            wants_receipt: query.wants_receipt()?,
        };
        query.end()?;
        Key::new(plan.key.clone()).map_err(Error::from)?;
        Ok(plan)
    }

    /// Returns the level at which a large value is uploaded, before the conditions are added.
    pub(super) fn upload_level(&self) -> Option<Consistency> {
        let serial = self.conditions.first().map(|_| Level::Serial.into());
        serial.or(self.level)
    }

    /// Fails if the conditions do not hold now, so that no large value is sent in vain. The write
    /// itself checks them again.
    pub(super) async fn look_first(&self, client: &Client) -> Result<(), Problem> {
        if self.conditions.first().is_none() {
            return Ok(());
        }
        self.check_serial(client).await?;
        // A write that is sent again may have changed the version itself.
        if self.id.is_some() {
            return Ok(());
        }
        let current = self.current(client).await?;
        let version = (!current.is_zero()).then_some(current);
        match self.conditions.judge(version) {
            Evaluation::Holds => Ok(()),
            _ => Err(Problem::precondition(current)),
        }
    }

    /// Fails if the write cannot be serial. The read before it would otherwise hide that behind a
    /// failed condition, or behind a quorum that is out of reach.
    async fn check_serial(&self, client: &Client) -> Result<(), Problem> {
        let is_serial_off = || {
            let keyspace = client.keyspace_id();
            keyspace.is_some_and(|id| client.topology().is_serial_off(id))
        };
        if is_serial_off() {
            // The name may have passed to another keyspace, and no request would reveal that.
            self.deadline
                .bound(Box::pin(client.resolve_keyspace()))
                .await??;
        }
        let message = match self.level {
            _ if is_serial_off() => {
                "a write with conditions is always serial, and this keyspace has `serial` off: use one that has it `global`, or has a home"
            }
            None
            | Some(
                Consistency::Level(Level::Serial) | Consistency::Session | Consistency::Bounded(_),
            ) => return Ok(()),
            Some(_) => "a write with conditions is always serial: leave `consistency` out",
        };
        Err(Problem::of(Status::InvalidLevel, message))
    }

    /// Returns the present version, or zero if the key has no value. This does not wait for serial
    /// writes of the key, and still sees all that have succeeded.
    async fn current(&self, client: &Client) -> Result<Stamp, Problem> {
        let read = client.get(&self.key).head_only().consistency(Level::Quorum);
        let found = read.timeout(self.deadline.left()).await?;
        Ok(found.map_or(Stamp::ZERO, |found| found.version))
    }

    /// Sends the write under the conditions of the request. Leaves the receipt in `receipt`, if the
    /// request asks for one.
    pub(super) async fn carry_out(
        &self,
        client: &Client,
        write: Write,
        receipt: &mut Option<RegionalReceipt>,
    ) -> Result<Done, Problem> {
        if let Some(op_id) = self.id.map(Id::op_id)
            && let Some(now) = client.confirmed_time()
        {
            operation_id::check(op_id, now)?;
        }
        let mut condition = self.conditions.first();
        let is_derived = self.id.is_some() && !self.conditions.is_first_final();
        if is_derived {
            // A write with an id of its own has only one try, so it needs the right condition.
            self.check_serial(client).await?;
            let current = match self.current(client).await {
                // The name has no keyspace, but a retry finds its write in the renamed one.
                Err(_) if client.keyspace_id().is_none() => Stamp::ZERO,
                current => current?,
            };
            condition = self.conditions.next(current).or(condition);
        }
        let mut too_late = "the request timed out before the write was sent";
        loop {
            let left = self.deadline.left();
            if left.is_zero() {
                return Err(Problem::not_sent(Status::Overloaded, self.id, too_late));
            }
            too_late = "other clients kept changing the key: try again";
            let is_new = self.is_creation(condition.as_ref());
            let mut attempt = write.clone().consistency(self.level).timeout(left);
            if let Some(condition) = condition {
                if is_derived {
                    // The same request derives another condition when it is sent again. One that is
                    // listed twice does not make it another write (docs/protocol.md 2.1).
                    attempt = attempt.condition(condition.clone());
                }
                attempt = attempt.condition(condition);
            }
            if let Some(id) = self.id {
                attempt = id.attach(attempt);
            }
            let refusal = Refusal::default();
            let attempt = attempt.report_refusal(&refusal);
            let (ended, told) = receipt::send(attempt, self.wants_receipt).await;
            *receipt = told;
            let current = match ended {
                Ok(written) => {
                    return Ok(Done { written, is_new });
                }
                Err(Error::Precondition { current, .. }) => current,
                Err(error) => return Err(Problem::of_write(error, &refusal, self.id)),
            };
            condition = self.conditions.next(current);
            if condition.is_none() {
                return Err(Problem::precondition(current));
            }
            if self.id.is_some() {
                // It is decided that this id never takes effect.
                let message = "another client changed the key meanwhile: send the write again \
                               with a new Idempotency-Key or write id";
                return Err(Problem::of(Status::NotApplied, message));
            }
        }
    }

    /// Returns whether a write that succeeds under this condition has certainly created the key.
    fn is_creation(&self, condition: Option<&Condition>) -> bool {
        // A write that is sent again may have succeeded before, under another condition. Only
        // `If-None-Match: *` allows no other.
        condition == Some(&Condition::Absent)
            && (self.id.is_none() || self.conditions.only_create())
    }
}
