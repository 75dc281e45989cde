//! Lets authentication find the tokens in shard 0, and keeps the key with which this node signs.

use std::sync::Arc;

use api::Result;
use auth::{Credential, Digest, Identity, SigningKey, Tokens};
use futures_util::future::BoxFuture;
use ids::Timestamp;
use machine::TokenId;
use service::StoredTokens;
use tokio::sync::Mutex;

/// The stored tokens, as principals.
#[derive(Debug)]
pub struct TokenStore {
    /// The rows.
    pub rows: Arc<StoredTokens>,
    tokens: Tokens,
    /// Locked while a new one is stored, so that requests that arrive together get the same.
    key: Mutex<Option<Arc<SigningKey>>>,
}

impl TokenStore {
    /// Makes `tokens` accept the stored ones too, for as long as the result exists.
    #[must_use]
    pub fn attach(rows: StoredTokens, tokens: &Tokens) -> Arc<Self> {
        let store = Arc::new(Self { rows: Arc::new(rows), tokens: tokens.clone(), key: Mutex::default() });
        tokens.set_store(Arc::<Self>::downgrade(&store));
        store
    }

    /// A key that all nodes accept until a time. The last one may be too old, or lost in a takeover.
    pub(crate) async fn signing_key(&self, until: Timestamp) -> Result<Arc<SigningKey>> {
        let mut last = self.key.lock().await;
        let is_valid = |key: &Arc<SigningKey>| {
            let row = self.rows.key(TokenId::of(&ids::Digest(key.public)));
            row.is_some_and(|row| row.expires_at >= Some(until))
        };
        if let Some(key) = last.clone().filter(is_valid) {
            return Ok(key);
        }
        let key = Arc::new(SigningKey::generate()?);
        // Boxed, as few requests need the space.
        Box::pin(self.rows.add_key(ids::Digest(key.public))).await?;
        *last = Some(Arc::clone(&key));
        Ok(key)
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

    fn digest_of(&self, id: u64) -> Option<Digest> {
        self.rows.digest_of(TokenId(id)).map(|digest| digest.0)
    }

    fn public_key(&self, id: u64) -> Option<Digest> {
        self.rows.key(TokenId(id)).map(|row| row.digest.0)
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.rows.catch_up().await.is_ok() })
    }
}
