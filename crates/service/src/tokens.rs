//! The tokens in shard 0. Who may create or revoke which one is decided before they get here.
//!
//! The public keys of the tokens for sessions are rows of the same kind, so they reach all nodes and regions the same
//! way. Such a row has the key in place of a digest, and no roles, which no client can ask for.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::{ApiError, Result, error, session_tokens::TTL_MS_MAX};
use consensus::Group;
use ids::{Digest, ShardId};
use machine::{
    Command, Feature, TOKENS_PER_TENANT_MAX, Token, TokenId, TokenRow, TokenUpdate, read_token, read_tokens,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{errors, shards::Shards, world};

/// Interval at which the first uses of the day are recorded.
const USES_INTERVAL: Duration = Duration::from_secs(2);
/// How long a key is valid, in milliseconds. A node signs with it until a token would outlast it.
const KEY_LIFE_MS: u64 = 3 * TTL_MS_MAX;

fn is_key(row: &TokenRow) -> bool {
    row.token.roles.is_empty() && row.token.tenant.is_empty()
}

/// Creates, finds, lists and revokes tokens.
#[derive(Debug)]
pub struct StoredTokens {
    shards: Shards,
    /// The tokens whose rows do not say yet that they were used today.
    used: Mutex<BTreeSet<TokenId>>,
}

impl StoredTokens {
    /// Creates the service.
    #[must_use]
    pub fn new(shards: Shards) -> Self {
        Self { shards, used: Mutex::default() }
    }

    fn catalog(&self) -> Result<&Group> {
        self.shards.group(ShardId(0))
    }

    /// The token that a client has presented, unless it is revoked, as far as this node knows. It may have expired.
    pub fn find(&self, digest: &Digest) -> Option<Token> {
        let id = TokenId::of(digest);
        // A row that cannot be read is absent, so its token is refused.
        let row = read_token(&self.catalog().ok()?.latest(), id)?;
        if row.token.digest != *digest || row.revoked_at.is_some() {
            return None;
        }
        let now = self.shards.node().clock().wall();
        if row.is_first_use_of_day(now) && row.ended_at(now).is_none() {
            self.used.lock().insert(id);
        }
        Some(row.token)
    }

    /// The digest of a token, as far as this node knows.
    pub fn digest_of(&self, id: TokenId) -> Option<Digest> {
        Some(read_token(&self.catalog().ok()?.latest(), id)?.token.digest)
    }

    /// The row of a public key that is valid, as far as this node knows.
    pub fn key(&self, id: TokenId) -> Option<Token> {
        let row = read_token(&self.catalog().ok()?.latest(), id)?;
        (is_key(&row) && row.ended_at(self.shards.node().clock().wall()).is_none()).then_some(row.token)
    }

    /// Stores a public key of this node, for all nodes and regions.
    ///
    /// # Errors
    ///
    /// Nodes of the previous release may be among them, or nothing can be committed.
    pub async fn add_key(&self, public: Digest) -> Result<()> {
        let level = Feature::SessionTokens.level();
        self.shards.check_level(self.catalog()?, level, "the token for a session needs").await?;
        let key = Token {
            digest: public,
            name: "key of the tokens for sessions".to_owned(),
            tenant: String::new(),
            subject: String::new(),
            roles: Vec::new(),
            expires_at: Some(self.shards.node().clock().wall().plus_millis(KEY_LIFE_MS)),
        };
        self.create(key, String::new()).await.map(drop)
    }

    /// Waits until this node has everything that was acknowledged before.
    ///
    /// # Errors
    ///
    /// Shard 0 cannot be read.
    pub async fn catch_up(&self) -> Result<()> {
        self.shards.read(self.catalog()?).await
    }

    /// A token, with everything that was acknowledged before.
    ///
    /// # Errors
    ///
    /// Shard 0 cannot be read.
    pub async fn get(&self, id: TokenId) -> Result<Option<TokenRow>> {
        let catalog = self.catalog()?;
        self.shards.read(catalog).await?;
        let view = catalog.latest();
        let row = read_token(&view, id);
        view.check().map_err(errors::storage)?;
        Ok(row)
    }

    /// The tokens of a tenant, or of all.
    ///
    /// # Errors
    ///
    /// Shard 0 cannot be read.
    pub async fn list(&self, tenant: Option<&str>) -> Result<Vec<TokenRow>> {
        let catalog = self.catalog()?;
        self.shards.read(catalog).await?;
        let view = catalog.latest();
        let mut rows = read_tokens(&view, tenant);
        view.check().map_err(errors::storage)?;
        rows.retain(|row| !is_key(row));
        Ok(rows)
    }

    /// Creates a token, unless exactly this one exists. `by` is the id of the credential that asks for it.
    ///
    /// # Errors
    ///
    /// The tenant has too many, the secret is that of another token or of a revoked one, or nothing can be committed.
    pub async fn create(&self, token: Token, by: String) -> Result<TokenRow> {
        let command = Command::Token(TokenUpdate::Create { token: Box::new(token.clone()), by });
        world::change(&self.shards, || Ok(command.clone())).await.map_err(|refusal| {
            if refusal.code != error::TOO_LARGE {
                return refusal;
            }
            let detail = format!("the tenant has {TOKENS_PER_TENANT_MAX} valid tokens; revoke one first");
            ApiError::new(error::CONFLICT, detail)
        })?;
        let stored = self.get(TokenId::of(&token.digest)).await?;
        stored.filter(|row| row.token == token && row.revoked_at.is_none()).ok_or_else(|| {
            ApiError::new(error::CONFLICT, "sha256: this secret was used for another token; make a new one")
        })
    }

    /// Revokes a token that [`Self::get`] has found.
    ///
    /// # Errors
    ///
    /// The change cannot be committed.
    pub async fn revoke(&self, id: TokenId) -> Result<()> {
        world::change(&self.shards, || Ok(Command::Token(TokenUpdate::Revoke(id)))).await
    }

    /// Each region records the uses of a token for itself.
    async fn record_use(&self, id: TokenId) -> Result<()> {
        self.shards.propose(self.catalog()?, Command::Token(TokenUpdate::Use(id))).await.map(drop)
    }

    /// Records the days on which tokens are used, until the node stops.
    pub async fn record_uses(self: Arc<Self>, mut stopping: watch::Receiver<bool>) {
        let recording = async {
            loop {
                tokio::time::sleep(USES_INTERVAL).await;
                let used = std::mem::take(&mut *self.used.lock());
                for id in used {
                    // A standby cannot record anything. Elsewhere, the next use of the token tries again.
                    if let Err(error) = self.record_use(id).await {
                        tracing::debug!(%error, token = %id, "cannot record the use of a token");
                        break;
                    }
                }
            }
        };
        tokio::select! {
            () = recording => {}
            // An error means that the sender was dropped: the node has stopped.
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }
}
