//! Who has sent a request.
//!
//! A listener that is open to everybody still verifies the keys that it knows, and applies their
//! rights. So a development cluster treats a token as production will.

use dunlin_client::boxed;
use dunlin_front::{Certified, Credential, Pass, web};
use dunlin_protocol::{AccessKey, Rights};

use super::Server;
use crate::calls::Caller;
use crate::error::{Code, Result};
use crate::wire::head::{Head, bucket_in};
use crate::wire::payload::Signing;
use crate::wire::signature::{Chain, Signature, UNSIGNED};

/// The access key that `dunlin dev` prints. Only listeners that are open to everybody accept it.
pub const OPEN_ACCESS_KEY: &str = "dunlin";
/// The secret key of [`OPEN_ACCESS_KEY`].
pub const OPEN_SECRET_KEY: &str = "dunlin-secret";
/// The name of a caller without credentials.
pub(super) const ANONYMOUS: &str = "anonymous";

impl Server {
    pub(super) async fn authenticate(&self, head: &Head) -> Result<(Caller, Signing)> {
        let Some(signature) = Signature::of(head)? else {
            let method = head
                .header("x-amz-content-sha256")
                .unwrap_or(UNSIGNED)
                .to_owned();
            return Ok((
                self.without_key(head)?,
                Signing {
                    method,
                    chain: None,
                },
            ));
        };
        let link = &self.front.link;
        let check_time = || {
            let now = link.client()?.cluster_time();
            signature.check_time(now.ok_or_else(|| {
                Code::ServiceUnavailable.because("the cluster's time is not known yet")
            })?)
        };
        if check_time().is_err() {
            // The estimate stands still while the machine is suspended.
            boxed(link.refresh_time()).await;
            check_time()?;
        }
        let (caller, chain) = self.with_key(head, &signature).await?;
        Ok((
            caller,
            Signing {
                method: signature.payload.to_owned(),
                chain,
            },
        ))
    }

    async fn with_key(
        &self,
        head: &Head,
        signature: &Signature<'_>,
    ) -> Result<(Caller, Option<Chain>)> {
        let tokens = &self.front.tokens;
        let key = match AccessKey::parse(signature.access_key) {
            Some(key) => tokens.s3_key(key).await?,
            None if self.front.settings.is_open => {
                let chain = (signature.access_key == OPEN_ACCESS_KEY)
                    .then(|| signature.verify(head, OPEN_SECRET_KEY));
                return Ok((self.without_key(head)?, chain.transpose()?));
            }
            None => None,
        };
        let key = key.ok_or_else(|| Code::InvalidAccessKeyId.because("the access key is unknown, expired or revoked: `dunlin token create --s3` makes one"))?;
        let chain = signature.verify(head, &key.secret_key)?;
        let credential = Credential::AccessKey(tokens.clone(), key.access_key);
        Ok((
            caller(format!("token:{}", key.name), credential)?,
            Some(chain),
        ))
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
        let is_own = |host: &str| bucket_in(host, self.options.domain.as_deref()).is_some();
        let checked = web::check_host(&head.http.uri, &head.http.headers, is_own);
        checked.map_err(|why| {
            Code::AccessDenied.because(format!("{why}, unless `s3.domain` is set"))
        })?;
        if is_from_page(head) {
            return Err(Code::AccessDenied.because("web pages may not write without keys"));
        }
        Ok(Caller {
            name: ANONYMOUS.to_owned(),
            rights: Rights::all(),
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
