//! [`AuditEntry`]: logs who has changed a keyspace.
//!
//! The nodes log the change, too. But they see only the certificate of this interface.

use std::net::IpAddr;

use dunlin_client::Status;

/// Maximum number of characters of a text in an entry.
const MAX_CHARS: usize = 1_000;

/// A change that is in flight. It is logged when it is dropped, so also if its client goes away.
#[derive(Debug)]
pub struct AuditEntry {
    interface: &'static str,
    action: &'static str,
    subject: String,
    details: Option<String>,
    by: String,
    address: Option<IpAddr>,
    code: &'static str,
    answer: Option<String>,
}

impl AuditEntry {
    /// Begins an entry, and logs the attempt, so that no crash hides the change. `by` names the
    /// client, as in `token:shop`.
    pub fn begin(
        interface: &'static str,
        action: &'static str,
        subject: &str,
        by: &str,
        address: Option<IpAddr>,
    ) -> Self {
        let entry = Self {
            interface,
            action,
            subject: short(subject),
            details: None,
            by: short(by),
            address: address.map(|ip| ip.to_canonical()),
            code: Status::OutcomeUnknown.code(),
            answer: Some("the client did not get the answer".to_owned()),
        };
        tracing::info!(
            target: "dunlin::audit::attempt",
            action,
            subject = entry.subject,
            by = entry.by,
            address = entry.address.map(tracing::field::display),
            interface,
            "a change is requested"
        );
        entry
    }

    /// Adds the settings, once they are known to be nothing else.
    pub fn describe(&mut self, json: &[u8]) {
        self.details = Some(short(String::from_utf8_lossy(json).trim()));
    }

    /// Logs that the change was made.
    pub fn succeed(mut self) {
        (self.code, self.answer) = (Status::Ok.code(), None);
    }

    /// Logs the code and message of an error.
    pub fn fail(mut self, code: &'static str, message: &str) {
        (self.code, self.answer) = (code, Some(short(message)));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let message = match Status::ALL.iter().find(|it| it.code() == self.code) {
            Some(Status::Ok) => "a change is done",
            Some(status) if !status.is_indefinite() => "a change was refused",
            _ => "a change may have been made",
        };
        tracing::info!(
            target: "dunlin::audit",
            action = self.action,
            subject = self.subject,
            details = self.details,
            by = self.by,
            address = self.address.map(tracing::field::display),
            interface = self.interface,
            code = self.code,
            answer = self.answer,
            "{message}"
        );
    }
}

/// Returns the beginning of a text that a client may have made long.
fn short(text: &str) -> String {
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
