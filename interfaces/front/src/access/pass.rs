//! `Pass`: checks the rights of a request again while it is in flight.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::Extensions;
use bytes::Bytes;
use dunlin_client::{Client, KeyspaceId, Status};
use dunlin_protocol::{AccessKey, Right, Rights};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use super::{Certified, TokenCache};
use crate::refusal::{Error, refusal};

/// The credential of a request, and the keyspace that it uses. Clones share both.
///
/// A client decides how long its bodies take. Meanwhile its credential can expire or be revoked,
/// and its keyspace can be renamed. The default pass is for requests that need no credential.
#[derive(Clone, Debug, Default)]
pub struct Pass(Option<Arc<Held>>);

/// What a client has shown to prove who it is.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Credential {
    /// The text of a token.
    Token(TokenCache, String),
    /// An S3 access key whose signature was verified.
    AccessKey(TokenCache, AccessKey),
    /// A client certificate.
    Certificate(Certified),
}

#[derive(Debug)]
struct Held {
    credential: Credential,
    scope: Mutex<Option<Scope>>,
    /// Why a guarded body was aborted.
    abort: OnceLock<Error>,
}

/// The right that a request relies on.
#[derive(Debug)]
struct Scope {
    client: Client,
    /// The keyspace that had the name at first. The cached topology may have been outdated, so the
    /// pin of the client comes first.
    keyspace: Option<KeyspaceId>,
    needed: Right,
}

/// A body that fails once its pass does.
struct Guarded {
    body: Body,
    held: Arc<Held>,
}

impl Pass {
    /// Creates the pass of a request with this credential.
    pub fn new(credential: Credential) -> Self {
        Self(Some(Arc::new(Held {
            credential,
            scope: Mutex::default(),
            abort: OnceLock::new(),
        })))
    }

    /// Returns the pass of an admitted request.
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Returns the pass of a request, which from now on also needs a right for the keyspace of
    /// `client`, whatever that is renamed to.
    pub fn bind(extensions: &Extensions, client: &Client, needed: Right) -> Self {
        Self::of(extensions).bound_to(client, needed)
    }

    /// Like [`bind`](Self::bind), for this pass.
    pub fn bound_to(self, client: &Client, needed: Right) -> Self {
        if let Some(held) = &self.0 {
            *held.scope() = Some(Scope {
                client: client.clone(),
                keyspace: client.keyspace_id(),
                needed,
            });
        }
        self
    }

    /// Replaces the right that a bound pass needs.
    pub fn require(&self, needed: Right) {
        if let Some(held) = &self.0
            && let Some(scope) = &mut *held.scope()
        {
            scope.needed = needed;
        }
    }

    /// Fails unless the request may continue.
    pub fn check(&self) -> Result<(), Error> {
        self.0.as_deref().map_or(Ok(()), Held::check)
    }

    /// Returns a body of a request or a response that is checked at each frame and at its end.
    pub fn guard(&self, body: Body) -> Body {
        match self.0.clone().filter(|_| !body.is_end_stream()) {
            Some(held) => Body::new(Guarded { body, held }),
            None => body,
        }
    }

    /// Returns why a guarded body was aborted, if one was.
    pub fn abort(&self) -> Option<Error> {
        self.0.as_ref()?.abort.get().cloned()
    }
}

impl Credential {
    /// Returns the rights that it gives now.
    pub fn rights(&self) -> Result<Rights, Error> {
        let revoked = || {
            let message = "the token was revoked, has expired, or cannot be checked any more";
            refusal(Status::Unauthenticated, message)
        };
        match self {
            Self::Token(tokens, token) => tokens.known(token).ok_or_else(revoked),
            Self::AccessKey(tokens, key) => tokens.rights_of_key(*key).ok_or_else(revoked),
            Self::Certificate(certified) => certified.rights().cloned().ok_or_else(|| {
                refusal(
                    Status::Unauthenticated,
                    "the client's certificate has expired or was revoked, or its CA was removed",
                )
            }),
        }
    }
}

impl Held {
    fn scope(&self) -> MutexGuard<'_, Option<Scope>> {
        self.scope.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check(&self) -> Result<(), Error> {
        let rights = self.credential.rights()?;
        self.scope().as_ref().map_or(Ok(()), |it| it.check(&rights))
    }
}

impl Scope {
    fn check(&self, rights: &Rights) -> Result<(), Error> {
        let topology = self.client.topology();
        let keyspace = self.client.keyspace_id().or(self.keyspace);
        let name = match keyspace.map(|id| topology.keyspace(id)) {
            Some(Some(keyspace)) => &keyspace.name,
            // The cluster refuses requests for a dropped keyspace.
            Some(None) => return Ok(()),
            None => self.client.keyspace(),
        };
        rights.check(name, self.needed).map_err(|_| {
            // The new name is not for this client to know.
            let message = format!(
                "the keyspace `{}` was renamed, and the right `{}` for its new name is missing",
                self.client.keyspace(),
                self.needed
            );
            refusal(Status::Forbidden, message)
        })
    }
}

impl HttpBody for Guarded {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let Err(error) = self.held.check() else {
            return Poll::Ready(frame);
        };
        let detail = self.held.abort.get_or_init(|| error).to_string();
        Poll::Ready(Some(Err(axum::Error::new(io::Error::other(detail)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
