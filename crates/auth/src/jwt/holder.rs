//! The holder of a JWT as the maker of a session's token, which other nodes check without having seen the JWT.

use ids::Timestamp;
use jsonwebtoken::Algorithm;
use serde::{Deserialize, Serialize};

use super::{Issuers, Verified};
use crate::{
    Directory, Identity,
    failure::{Failure, Reason},
};

/// What a verified JWT has said, and which key has vouched for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Holder {
    issuer: String,
    key: Option<String>,
    algorithm: Algorithm,
    expires: u64,
    tenant: String,
    subject: String,
    credential: String,
    roles: Vec<String>,
}

impl Verified {
    pub(crate) fn holder(&self) -> Holder {
        Holder {
            issuer: self.issuer.clone(),
            key: self.key.id.clone(),
            algorithm: self.algorithm,
            expires: self.expires.0,
            tenant: self.principal.tenant.clone(),
            subject: self.principal.subject.to_string(),
            credential: self.principal.credential.to_string(),
            roles: self.principal.roles.to_vec(),
        }
    }

    pub(crate) fn key_fingerprint(&self) -> &str {
        &self.key.fingerprint
    }
}

impl Issuers {
    /// A holder that a node has signed for. The caller checks that the key is still the same one.
    pub(crate) async fn recall_holder(
        &self,
        holder: &Holder,
        directory: &Directory,
    ) -> Result<Verified, Failure> {
        let issuer = self.issuers.iter().find(|issuer| issuer.name == holder.issuer);
        let issuer =
            issuer.ok_or_else(|| Reason::Issuer.because(format!("auth.jwt.{} is gone", holder.issuer)))?;
        let key = issuer.keys.find(holder.key.as_deref(), holder.algorithm).await?;
        let principal = directory.principal(Identity {
            tenant: holder.tenant.clone(),
            subject: holder.subject.as_str().into(),
            credential: holder.credential.as_str().into(),
            roles: holder.roles.as_slice().into(),
        });
        let (issuer, expires) = (issuer.name.clone(), Timestamp(holder.expires));
        Ok(Verified { principal, expires, issuer, algorithm: holder.algorithm, key })
    }
}
