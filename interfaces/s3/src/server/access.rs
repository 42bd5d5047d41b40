//! Who has sent a request.
//!
//! A listener that is open to everybody still verifies the keys that it knows, and applies their
//! rights. So a development cluster treats a token as production will.

use dunlin_client::{Millis, boxed};
use dunlin_front::{Certified, Credential, Pass, web};
use dunlin_protocol::{AccessKey, Right, Rights};

use super::Server;
use super::cors::Allowed;
use crate::calls::Caller;
use crate::error::{Code, Result};
use crate::wire::head::{Head, bucket_in};
use crate::wire::payload::Signing;
use crate::wire::signature::{Chain, Signature, UNSIGNED};
use crate::wire::signature_v2::SignatureV2;

/// The access key that `dunlin dev` prints. Only listeners that are open to everybody accept it.
pub const OPEN_ACCESS_KEY: &str = "dunlin";
/// The secret key of [`OPEN_ACCESS_KEY`].
pub const OPEN_SECRET_KEY: &str = "dunlin-secret";
/// The name of a caller without credentials.
pub(super) const ANONYMOUS: &str = "anonymous";
pub(super) const LEVEL: &str = "x-dunlin-consistency";

impl Server {
    pub(super) async fn authenticate(&self, head: &mut Head) -> Result<(Caller, Signing)> {
        let old = SignatureV2::take(head, self.options.get().accepts_sigv2)?;
        let mut is_level_unsigned = false;
        let mut method = head.header("x-amz-content-sha256").unwrap_or(UNSIGNED);
        let (caller, chain) = if let Some(signature) = old {
            self.check_time(&|now| signature.check_time(now)).await?;
            let verify = |secret: &str| signature.verify(head, secret).map(|()| None);
            self.with_key(head, &signature.access_key, &verify).await?
        } else if let Some(signature) = Signature::of(head)? {
            self.check_time(&|now| signature.check_time(now)).await?;
            (method, is_level_unsigned) = (signature.payload, signature.leaves_open(LEVEL));
            let verify = |secret: &str| signature.verify(head, secret).map(Some);
            self.with_key(head, signature.access_key, &verify).await?
        } else {
            (self.without_key(head)?, None)
        };
        let method = method.to_owned();
        if is_level_unsigned {
            // A refusal would break applications that were written for 0.1.1.
            head.http.headers.remove(LEVEL);
        }
        Ok((caller, Signing { method, chain }))
    }

    async fn check_time(&self, check: &(dyn Fn(Millis) -> Result<()> + Sync)) -> Result<()> {
        let link = &self.front.link;
        let check = || {
            let unknown =
                || Code::ServiceUnavailable.because("the cluster's time is not known yet");
            check(link.client()?.cluster_time().ok_or_else(unknown)?)
        };
        if check().is_err() {
            // The estimate stands still while the machine is suspended.
            boxed(link.refresh_time()).await;
            check()?;
        }
        Ok(())
    }

    async fn with_key(
        &self,
        head: &Head,
        access_key: &str,
        verify: &(dyn Fn(&str) -> Result<Option<Chain>> + Sync),
    ) -> Result<(Caller, Option<Chain>)> {
        let tokens = &self.front.tokens;
        let key = match AccessKey::parse(access_key) {
            Some(key) => tokens.s3_key(key).await?,
            None if self.front.settings.is_open => {
                let chain = (access_key == OPEN_ACCESS_KEY).then(|| verify(OPEN_SECRET_KEY));
                return Ok((self.without_key(head)?, chain.transpose()?.flatten()));
            }
            None => None,
        };
        let key = key.ok_or_else(|| {
            Code::InvalidAccessKeyId
                .because("the access key is unknown, expired or revoked: `dunlin token create --s3` makes one")
        })?;
        let chain = verify(&key.secret_key)?;
        let credential = Credential::AccessKey(tokens.clone(), key.access_key);
        Ok((caller(format!("token:{}", key.name), credential)?, chain))
    }

    fn without_key(&self, head: &Head) -> Result<Caller> {
        if !self.front.settings.is_open {
            let certified = head
                .http
                .extensions
                .get::<Certified>()
                .filter(|_| !is_from_page(head));
            let certified = certified.ok_or_else(|| {
                Code::AccessDenied
                    .because("sign the request with keys from `dunlin token create --s3`")
            })?;
            return caller(
                format!("certificate:{}", certified.name),
                Credential::Certificate(certified.clone()),
            );
        }
        let is_own = |host: &str| bucket_in(host, self.options.get().domain.as_deref()).is_some();
        let checked = web::check_host(&head.http.uri, &head.http.headers, is_own);
        checked.map_err(|why| {
            Code::AccessDenied.because(format!("{why}, unless `s3.domain` is set"))
        })?;
        // The secret of an open listener is public, so a signature does not help.
        if is_from_page(head) && head.http.extensions.get::<Allowed>().is_none() {
            let why = "web pages may write only with a token's keys, or a CORS rule for them";
            return Err(Code::AccessDenied.because(why));
        }
        // A rule lets a page write its bucket, but not copy from others or change the rules.
        let rights = if is_from_page(head) {
            Rights::default().with(&head.bucket, Right::Write)
        } else {
            Rights::all()
        };
        Ok(Caller {
            name: ANONYMOUS.to_owned(),
            rights,
            pass: Pass::default(),
        })
    }
}

/// A browser lets any page send a POST, such as DeleteObjects, without a preflight request.
fn is_from_page(head: &Head) -> bool {
    !head.http.method.is_safe() && head.http.headers.contains_key("origin")
}

fn caller(name: String, credential: Credential) -> Result<Caller> {
    Ok(Caller {
        name,
        rights: credential.rights()?,
        pass: Pass::new(credential),
    })
}
