//! Tokens that are created and revoked through the API. Since feature level 4. They live in shard 0.
//!
//! - **Invariant:** no command and no row has a token, only its SHA-256.
//! - **Invariant:** a token that was revoked stays so, for as long as it has a row.

use alloc::{boxed::Box, format, string::String, vec::Vec};
use core::{fmt, str::FromStr};

use ids::{Digest, Timestamp};

use crate::{Key, Outcome, Read, Refusal, Row, Tables, apply::Result, limits};

/// Maximum number of tokens of a tenant. Those that have ended make room for new ones.
pub const TOKENS_PER_TENANT_MAX: usize = 1_000;
const DAY_MICROS: u64 = 86_400_000_000;

/// The public name of a token: the beginning of its SHA-256. So all regions agree on it, and a token leads to its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub u64);

impl TokenId {
    /// The id of the token with this SHA-256.
    #[must_use]
    pub fn of(digest: &Digest) -> Self {
        Self(digest.0[..8].iter().fold(0, |id, byte| (id << 8) | u64::from(*byte)))
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tok_{:016x}", self.0)
    }
}

impl FromStr for TokenId {
    type Err = ();

    fn from_str(text: &str) -> core::result::Result<Self, ()> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        let digits = text.strip_prefix("tok_").filter(|rest| rest.len() == 16 && rest.bytes().all(is_digit));
        digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).map(Self).ok_or(())
    }
}

/// What a token allows, and to whom. It never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// The SHA-256 of the secret.
    pub digest: Digest,
    /// What it is for.
    pub name: String,
    /// The tenant whose data its holder sees.
    pub tenant: String,
    /// In whose name its holder acts.
    pub subject: String,
    /// The names of its roles.
    pub roles: Vec<String>,
    /// The first moment at which it is refused.
    pub expires_at: Option<Timestamp>,
}

/// A token, and what has happened to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRow {
    /// The token.
    pub token: Token,
    /// The id of the credential that created it.
    pub created_by: String,
    /// When it was created.
    pub created_at: Timestamp,
    /// When it was revoked.
    pub revoked_at: Option<Timestamp>,
    /// The beginning of the last day in UTC on which it was used.
    pub used_on: Option<Timestamp>,
}

impl TokenRow {
    /// Since when it is revoked or expired, if it is.
    #[must_use]
    pub fn ended_at(&self, now: Timestamp) -> Option<Timestamp> {
        self.revoked_at.or_else(|| self.token.expires_at.filter(|at| *at <= now))
    }

    /// Whether a use at this time would be news.
    #[must_use]
    pub fn is_first_use_of_day(&self, now: Timestamp) -> bool {
        self.used_on < Some(day_of(now))
    }
}

/// A change of the tokens. Repeating one changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenUpdate {
    /// Adds a token, unless there is one with its id.
    Create {
        /// The token.
        token: Box<Token>,
        /// The id of the credential that asks for it.
        by: String,
    },
    /// Revokes a token, if there is one with this id.
    Revoke(TokenId),
    /// Records that a token was used today.
    Use(TokenId),
}

/// A token by its id. Read it from shard 0.
pub fn read_token(tables: &impl Read, id: TokenId) -> Option<TokenRow> {
    match tables.get(&Key::Token(id)) {
        Some(Row::Token(row)) => Some(*row),
        _ => None,
    }
}

/// The tokens of a tenant, or of all, in the order of their ids. Read them from shard 0.
pub fn read_tokens(tables: &impl Read, tenant: Option<&str>) -> Vec<TokenRow> {
    if let Some(tenant) = tenant {
        return ids_of(tables, tenant).into_iter().filter_map(|id| read_token(tables, id)).collect();
    }
    let rows = tables.scan(&Key::Token(TokenId(0)), &first_of(String::new()), usize::MAX);
    let token = |(_, row): (Key, Row)| if let Row::Token(row) = row { Some(*row) } else { None };
    rows.into_iter().filter_map(token).collect()
}

pub(crate) fn first_of(tenant: String) -> Key {
    Key::TenantToken(tenant, TokenId(0))
}

/// A tenant can have more than the maximum if regions have merged theirs, or created some at the same time.
fn ids_of(tables: &impl Read, tenant: &str) -> Vec<TokenId> {
    let rows = tables.scan(&first_of(tenant.into()), &first_of(format!("{tenant}\0")), usize::MAX);
    let id = |(key, _): (Key, Row)| if let Key::TenantToken(_, id) = key { Some(id) } else { None };
    rows.into_iter().filter_map(id).collect()
}

fn day_of(time: Timestamp) -> Timestamp {
    Timestamp(time.0 - time.0 % DAY_MICROS)
}

/// `Token`: creates or revokes a token, or records its use.
pub(crate) fn update(tables: &mut impl Tables, now: Timestamp, update: &TokenUpdate) -> Result {
    let (id, row) = match update {
        TokenUpdate::Create { token, by } => return create(tables, now, token, by),
        TokenUpdate::Revoke(id) => {
            let row = read_token(&*tables, *id).filter(|row| row.revoked_at.is_none());
            (*id, row.map(|row| TokenRow { revoked_at: Some(now), ..row }))
        }
        TokenUpdate::Use(id) => {
            let row = read_token(&*tables, *id).filter(|row| row.is_first_use_of_day(now));
            (*id, row.map(|row| TokenRow { used_on: Some(day_of(now)), ..row }))
        }
    };
    if let Some(row) = row {
        tables.put(Key::Token(id), Row::Token(Box::new(row)));
    }
    Ok(Outcome::Done)
}

fn create(tables: &mut impl Tables, now: Timestamp, token: &Token, by: &str) -> Result {
    let id = TokenId::of(&token.digest);
    if read_token(&*tables, id).is_some() {
        return Ok(Outcome::Done);
    }
    let others = ids_of(&*tables, &token.tenant);
    if others.len() >= TOKENS_PER_TENANT_MAX {
        let ended = others.into_iter().filter_map(|id| Some((read_token(&*tables, id)?.ended_at(now)?, id)));
        let Some((_, oldest)) = ended.min() else {
            let limit = TOKENS_PER_TENANT_MAX as u64;
            return Err(Refusal::TooLarge { what: "the number of the tenant's tokens".into(), limit });
        };
        remove(tables, &token.tenant, oldest);
    }
    let row = TokenRow {
        token: token.clone(),
        created_by: by.into(),
        created_at: now,
        revoked_at: None,
        used_on: None,
    };
    tables.put(Key::Token(id), Row::Token(Box::new(row)));
    tables.put(Key::TenantToken(token.tenant.clone(), id), Row::Present);
    Ok(Outcome::Done)
}

/// Removes as many tokens of a deleted tenant as one command may.
pub(crate) fn remove_some(tables: &mut impl Tables, tenant: &str) {
    for id in ids_of(&*tables, tenant).into_iter().take(limits::SWEEP_ROWS_PER_COMMAND / 2) {
        remove(tables, tenant, id);
    }
}

fn remove(tables: &mut impl Tables, tenant: &str, id: TokenId) {
    tables.delete(&Key::Token(id));
    tables.delete(&Key::TenantToken(tenant.into(), id));
}
