//! Lets authentication find the tokens in shard 0.

use std::sync::Arc;

use auth::{Credential, Digest, Identity, Tokens};
use machine::TokenId;
use service::StoredTokens;

/// The stored tokens, as principals.
#[derive(Debug)]
pub struct TokenStore {
    /// The rows.
    pub rows: Arc<StoredTokens>,
    tokens: Tokens,
}

impl TokenStore {
    /// Makes `tokens` accept the stored ones too, for as long as the result exists.
    #[must_use]
    pub fn attach(rows: StoredTokens, tokens: &Tokens) -> Arc<Self> {
        let store = Arc::new(Self { rows: Arc::new(rows), tokens: tokens.clone() });
        tokens.set_store(Arc::<Self>::downgrade(&store));
        store
    }
}

impl auth::TokenStore for TokenStore {
    fn find(&self, digest: &Digest) -> Option<Credential> {
        let token = self.rows.find(&ids::Digest(*digest))?;
        let identity = Identity {
            tenant: token.tenant,
            subject: token.subject.into(),
            credential: TokenId::of(&token.digest).to_string().into(),
            roles: token.roles.into(),
        };
        Some(Credential { principal: self.tokens.principal(identity), expires: token.expires_at })
    }
}
