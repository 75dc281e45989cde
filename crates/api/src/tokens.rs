//! Tokens that are created and revoked while the cluster runs.

use std::fmt;

use aws_lc_rs::digest::SHA256;
use ids::{Digest, Timestamp};
use machine::{TokenId, TokenRow, limits::NAME_BYTES_MAX};
use schemars::{JsonSchema, Schema, json_schema};
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Done, Endpoint},
    error::{self, ApiError, Result},
    operations::Operation,
    paging::{Listed, Position},
    text::{Text, TextForm},
};

/// Maximum number of roles of a token.
pub const ROLES_MAX: usize = 32;

/// Creates a token.
pub const CREATE: Endpoint<(), CreateTokenRequest, CreatedToken> = Endpoint::new(
    Operation::CreateToken,
    |doc| {
        doc.summary("Create a token, with no more rights than the caller has")
            .description(
                "It is valid in all regions; if they have no witness, only a router does that. With `sha256`, it is \
                 idempotent.",
            )
            .response::<CreatedToken>(201, "The token. Its secret is never shown again");
    },
);

/// Lists tokens.
pub const LIST: Endpoint<TokenQuery, (), TokenList> = Endpoint::new(Operation::ListTokens, |doc| {
    doc.summary("List the tokens that were created through the API, without their secrets");
});

/// Revokes a token.
pub const REVOKE: Endpoint<(), (), Done> = Endpoint::new(Operation::RevokeToken, |doc| {
    doc.summary("Revoke a token, and end its streams")
        .description(
            "That holds in all regions; if they have no witness, only a router does that. It is idempotent.",
        )
        .path("id", TokenId::schema());
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&CREATE, &LIST, &REVOKE];

impl TextForm for TokenId {
    const EXPECTED: &str = "the id of a token";

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn schema() -> Schema {
        json_schema!({"type": "string", "pattern": "^tok_[0-9a-f]{16}$"})
    }
}

/// A new token.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateTokenRequest {
    /// What it is for, in at most 128 bytes. Several tokens may have the same name.
    #[schemars(length(min = 1, max = 128))]
    pub name: String,
    /// The names of its roles.
    #[schemars(length(min = 1, max = 32))]
    pub roles: Vec<String>,
    /// Its tenant; null for that of the caller. Another one needs the right `tenants.write`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// In whose name it acts; null for the subject of the caller. Another one needs the right `tenants.write`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// When it expires, in UTC; null for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Text<Timestamp>>,
    /// The SHA-256 of a random secret that the caller has made; null to have one made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Text<Digest>>,
}

impl CreateTokenRequest {
    /// Checks the lengths of the fields.
    ///
    /// # Errors
    ///
    /// A text is empty, too long or has a control character, or there are too few or too many roles.
    pub fn check(&self) -> Result<()> {
        if !(1..=ROLES_MAX).contains(&self.roles.len()) {
            return Err(ApiError::invalid(format!(
                "roles: expected 1 to {ROLES_MAX}, found {}",
                self.roles.len()
            )));
        }
        let texts = [
            ("name", Some(&self.name)),
            ("tenant", self.tenant.as_ref()),
            ("subject", self.subject.as_ref()),
        ];
        let roles = self.roles.iter().map(|role| ("roles", Some(role)));
        for (field, text) in texts.into_iter().chain(roles) {
            let is_valid = |text: &String| {
                (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
            };
            if !text.is_none_or(is_valid) {
                let detail =
                    format!("{field}: expected 1 to {NAME_BYTES_MAX} bytes without control characters");
                return Err(ApiError::invalid(detail));
            }
        }
        Ok(())
    }

    /// Sets `sha256` to that of a new secret, unless it is set. Returns it, and the secret if it is new.
    ///
    /// # Errors
    ///
    /// The system has no random numbers.
    pub fn mint(&mut self) -> Result<(Digest, Option<String>)> {
        if let Some(Text(digest)) = self.sha256 {
            return Ok((digest, None));
        }
        // Not from the crate `random`, whose numbers a seed can determine.
        let mut bytes = [0; 32];
        aws_lc_rs::rand::fill(&mut bytes)
            .map_err(|_| ApiError::new(error::INTERNAL, "the system has no random numbers"))?;
        // The prefix lets scanners of repositories recognize a token.
        let secret = format!("orc_{}", Digest(bytes));
        let mut digest = Digest::default();
        digest.0.copy_from_slice(aws_lc_rs::digest::digest(&SHA256, secret.as_bytes()).as_ref());
        self.sha256 = Some(Text(digest));
        Ok((digest, Some(secret)))
    }
}

/// A token that was just created.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    /// The token.
    pub token: TokenSummary,
    /// What its holder sends after `Authorization: Bearer`; null if the request had `sha256`.
    pub secret: Option<String>,
}

impl fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CreatedToken").field("token", &self.token).finish_non_exhaustive()
    }
}

/// Whose tokens to list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenQuery {
    /// List the tokens of all tenants, instead of the caller's. Needs the right `tenants.read`.
    #[serde(default)]
    pub all_tenants: bool,
    /// Page size; values outside 1 to 1,000 are clamped. Without it, the page has the rest of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Text<Position>>,
}

/// Tokens, among them revoked and expired ones.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TokenList {
    /// Sorted by tenant, oldest first. A router lists a token for each region if they differ about it.
    pub tokens: Vec<TokenSummary>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<Position>>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A token, without its secret.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TokenSummary {
    /// Its id, which is also its credential in the audit log.
    pub id: Text<TokenId>,
    /// What it is for.
    pub name: String,
    /// Its tenant.
    pub tenant: String,
    /// In whose name it acts.
    pub subject: String,
    /// The names of its roles.
    pub roles: Vec<String>,
    /// The SHA-256 of its secret.
    pub sha256: Text<Digest>,
    /// The id of the credential that created it.
    pub created_by: String,
    /// When it was created.
    pub created_at: Text<Timestamp>,
    /// When it expires; null for never.
    pub expires_at: Option<Text<Timestamp>>,
    /// When it was revoked; null if it was not.
    pub revoked_at: Option<Text<Timestamp>>,
    /// The beginning of the last day in UTC on which it was used; null if it never was.
    pub used_on: Option<Text<Timestamp>>,
    /// At a router, if the regions differ about the token: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Listed for TokenSummary {
    fn position(&self) -> Position {
        Position::of(&[&self.tenant, &self.created_at.to_string(), &self.id.to_string()])
    }
}

impl From<TokenRow> for TokenSummary {
    fn from(row: TokenRow) -> Self {
        let TokenRow { token, created_by, created_at, revoked_at, used_on } = row;
        Self {
            id: Text(TokenId::of(&token.digest)),
            name: token.name,
            tenant: token.tenant,
            subject: token.subject,
            roles: token.roles,
            sha256: Text(token.digest),
            created_by,
            created_at: Text(created_at),
            expires_at: token.expires_at.map(Text),
            revoked_at: revoked_at.map(Text),
            used_on: used_on.map(Text),
            region: None,
        }
    }
}
