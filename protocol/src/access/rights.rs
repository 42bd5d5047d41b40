//! `Rights`: what a client may do, keyspace by keyspace.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use webpki::EndEntityCert;

/// Stands for all keyspaces, also for those that do not exist yet.
const ALL: &str = "*";
/// The keyspace for the state of the cluster, such as its tokens.
const SYSTEM: &str = "system";
/// How the names in a certificate begin that carry a right.
const SCHEME: &str = "dunlin:";

/// What a client may do in a keyspace. Each right includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Right {
    /// Read and list keys.
    Read,
    /// Write and delete keys, and ask for the outcome of a write.
    Write,
    /// Administer the keyspace. For all keyspaces, this includes the cluster itself.
    Admin,
}

/// The rights of a client. Cloning is cheap. By default there are none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rights(Arc<BTreeMap<String, Right>>);

/// The error for a client that lacks a right.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it needs the right `{needed}` for {}", place(keyspace))]
pub struct Forbidden {
    /// The keyspace, or `*` for all of them.
    pub keyspace: String,
    /// The right that is missing.
    pub needed: Right,
}

fn place(keyspace: &str) -> String {
    match keyspace {
        ALL => "all keyspaces (`*`)".to_owned(),
        _ => format!("the keyspace `{keyspace}`"),
    }
}

impl Right {
    /// All rights, the least one first.
    pub const EACH: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// The right in one word, which never changes.
    pub fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for Right {
    type Err = ();

    fn from_str(word: &str) -> Result<Self, ()> {
        let found = Self::EACH.into_iter().find(|right| right.word() == word);
        found.ok_or(())
    }
}

impl Rights {
    /// Returns the rights to do everything.
    pub fn all() -> Self {
        Self::default().with(ALL, Right::Admin)
    }

    /// Adds a right for a keyspace, or for all of them if `keyspace` is `*`.
    #[must_use]
    pub fn with(mut self, keyspace: &str, right: Right) -> Self {
        let own = Arc::make_mut(&mut self.0);
        let found = own.entry(keyspace.to_owned()).or_insert(right);
        *found = right.max(*found);
        self
    }

    /// Returns whether these are the rights to do everything.
    pub fn are_all(&self) -> bool {
        self.0.get(ALL) == Some(&Right::Admin)
    }

    /// Returns whether there are no rights.
    pub fn are_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the rights with their keyspaces.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Right)> {
        self.0.iter().map(|(keyspace, right)| (&**keyspace, *right))
    }

    /// Checks whether a request may be carried out that needs a right for a keyspace. The keyspace
    /// `system` needs the right to do everything, because it has the rights of all others.
    ///
    /// # Errors
    /// Fails if the right is missing.
    pub fn check(&self, keyspace: &str, needed: Right) -> Result<(), Forbidden> {
        let (keyspace, needed) = match keyspace {
            SYSTEM => (ALL, Right::Admin),
            _ => (keyspace, needed),
        };
        let suffices = |place| self.0.get(place).is_some_and(|right| *right >= needed);
        if suffices(ALL) || suffices(keyspace) {
            return Ok(());
        }
        Err(Forbidden {
            keyspace: keyspace.to_owned(),
            needed,
        })
    }

    /// Returns whether these rights include reading a keyspace.
    pub fn can_read(&self, keyspace: &str) -> bool {
        self.check(keyspace, Right::Read).is_ok()
    }

    /// Hides in a report those of `keyspaces` that cannot be read. It has names in backticks.
    pub fn redact<'a>(&self, report: String, keyspaces: impl Iterator<Item = &'a str>) -> String {
        if !report.contains('`') {
            return report;
        }
        let hidden = keyspaces.filter(|name| *name != SYSTEM && !self.can_read(name));
        hidden.fold(report, |report, name| {
            report.replace(&format!("`{name}`"), "(hidden)")
        })
    }

    /// Returns the names that carry these rights in a certificate, such as `dunlin:default:read`.
    /// They are URIs.
    pub fn names(&self) -> impl Iterator<Item = String> {
        self.iter()
            .map(|(keyspace, right)| format!("{SCHEME}{keyspace}:{right}"))
    }

    /// Reads the rights from a certificate in DER. One without any is a cluster admin's.
    pub fn of_certificate(der: &[u8]) -> Self {
        let der = CertificateDer::from(der);
        let Ok(certificate) = EndEntityCert::try_from(&der) else {
            return Self::default();
        };
        let names = certificate.valid_uri_names();
        let mut names = names
            .filter_map(|name| name.strip_prefix(SCHEME))
            .peekable();
        if names.peek().is_none() {
            return Self::all();
        }
        let read = |name: &str| {
            let (keyspace, right) = name.rsplit_once(':')?;
            Some((keyspace.to_owned(), right.parse().ok()?))
        };
        // A newer version may know more rights. Here they allow nothing.
        names
            .filter_map(read)
            .fold(Self::default(), |rights, (keyspace, right)| {
                rights.with(&keyspace, right)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_right_includes_the_lower_ones_in_its_keyspace() {
        use Right::{Admin, Read, Write};
        let rights = Rights::default()
            .with("a", Write)
            .with("a", Read)
            .with("b", Admin)
            .with("system", Admin);
        for (keyspace, highest) in [("a", Some(Write)), ("b", Some(Admin)), ("c", None)] {
            for needed in Right::EACH {
                let is_allowed = rights.check(keyspace, needed).is_ok();
                assert_eq!(is_allowed, highest >= Some(needed), "{needed} {keyspace}");
            }
        }
        let missing = rights.check("a", Admin).expect_err("only write");
        assert_eq!(
            missing.to_string(),
            "it needs the right `admin` for the keyspace `a`"
        );
    }

    #[test]
    fn only_those_who_may_do_everything_see_the_keyspace_system() {
        let named = Rights::default().with("system", Right::Admin);
        let writer = Rights::default().with("*", Right::Write);
        for rights in [&named, &writer] {
            let missing = rights.check("system", Right::Read).expect_err("no admin");
            assert_eq!((&*missing.keyspace, missing.needed), ("*", Right::Admin));
            assert!(!rights.are_all());
        }
        assert_eq!(writer.check("any", Right::Write), Ok(()));
        assert_eq!(Rights::all().check("system", Right::Write), Ok(()));
        assert!(Rights::all().are_all());
    }

    #[test]
    fn a_report_loses_the_names_of_unreadable_keyspaces() {
        let rights = Rights::default().with("ab", Right::Read);
        let shown = rights.redact("`a`, `ab` are damaged".into(), ["a", "ab"].into_iter());
        assert_eq!(shown, "(hidden), `ab` are damaged");
    }

    #[test]
    fn garbage_gives_no_rights() {
        assert_eq!(Rights::of_certificate(b"garbage"), Rights::default());
    }
}
