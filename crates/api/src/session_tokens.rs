//! Short-lived tokens for one session or one conversation, which a page in a browser may hold.

use std::fmt;

use ids::{RegionId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    conversations::name_schema,
    endpoint::{Describe, Endpoint},
    error::{ApiError, Result},
    operations::Operation,
    sessions::{StartQuery, StartRequest, Started},
    text::Text,
};

/// How such a token begins. Routers cannot check it, and know it by this.
pub const PREFIX: &str = "orc_session_";
/// Maximum life of a token, in milliseconds.
pub const TTL_MS_MAX: u64 = 24 * 3_600_000;
const TTL_MS_DEFAULT: u64 = 3_600_000;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&FOR_SESSION, &FOR_CONVERSATION, &SEND];

/// Makes a token for one session.
pub const FOR_SESSION: Endpoint<(), SessionTokenRequest, SessionToken> = Endpoint::new(
    Operation::CreateSessionToken,
    |doc| {
        doc.summary("Make a short-lived token for this session, which a page of any origin may use")
            .description(
                "The caller needs every right that it gives. The token ends when the caller's credential is revoked, \
                 replaced or expired, so a client certificate cannot make one. It is not stored, and works only with \
                 the HTTP API.",
            )
            .optional_body();
    },
);

/// Makes a token for one conversation.
pub const FOR_CONVERSATION: Endpoint<(), ConversationTokenRequest, SessionToken> =
    Endpoint::new(Operation::CreateConversationToken, |doc| {
        doc.summary("Make a short-lived token for this conversation and all its sessions")
            .description("It is like the token for a session. The conversation need not exist yet.")
            .path("name", name_schema())
            .optional_body();
    });

/// Sends the next message of a conversation.
pub const SEND: Endpoint<StartQuery, MessageRequest, Started> =
    Endpoint::new(Operation::SendMessage, |doc| {
        doc.summary("Start the next turn of a conversation, with a token for it")
            .description("The token says what is started. Idempotency keys count within the conversation.")
            .path("name", name_schema())
            .idempotency_key()
            .response::<Started>(200, "The session that an earlier identical request started")
            .response::<Started>(201, "A new session");
    });

/// What follows [`PREFIX`] in an `Authorization` header, if that has such a token.
#[must_use]
pub fn in_header(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    token.trim().strip_prefix(PREFIX).filter(|_| scheme.eq_ignore_ascii_case("bearer"))
}

/// A token that ends with the region that has made it. Only that one may have its key.
#[must_use]
pub fn with_region(token: &str, region: RegionId) -> String {
    format!("{token}.{}", region.0)
}

/// The region in the token of an `Authorization` header. It is not signed, and only tells a router where to go.
#[must_use]
pub fn region_in_header(authorization: &str) -> Option<RegionId> {
    in_header(authorization)?.split('.').nth(2)?.parse().ok().map(RegionId)
}

/// What a token for a session or a conversation may do there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenRight {
    /// Follow the stream, with its calls of tools, and read published values.
    Stream,
    /// Get the session, with its input, steps and output.
    Read,
    /// Send signals and updates.
    Signal,
    /// Decide approvals in the name of the token's maker, but without any of its roles.
    Approve,
    /// Cancel.
    Cancel,
    /// Send messages to the conversation.
    Send,
    /// List the exchanges of the conversation, and its unfinished turns with their inputs.
    History,
    /// Give scores, in the name of the token's maker.
    Score,
}

impl TokenRight {
    /// Every right.
    pub const ALL: [Self; 8] = [
        Self::Stream,
        Self::Read,
        Self::Signal,
        Self::Approve,
        Self::Cancel,
        Self::Send,
        Self::History,
        Self::Score,
    ];

    /// What it allows. The path of each operation names a session or a conversation.
    #[must_use]
    pub const fn operations(self) -> &'static [Operation] {
        match self {
            Self::Stream => &[Operation::StreamSession, Operation::GetPublished],
            Self::Read => &[Operation::GetSession, Operation::GetSessionOutput],
            Self::Signal => &[Operation::SignalSession, Operation::UpdateSession],
            Self::Approve => &[Operation::ApproveStep, Operation::GetApprovalValue],
            Self::Cancel => &[Operation::CancelSession],
            Self::Send => &[Operation::SendMessage],
            Self::History => &[Operation::ListExchanges],
            Self::Score => &[Operation::ScoreSession],
        }
    }

    /// The right that allows an operation, if any token of this kind can have one.
    #[must_use]
    pub fn of(operation: Operation) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.operations().contains(&operation))
    }
}

impl fmt::Display for TokenRight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A new token for a session.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionTokenRequest {
    /// What it may do; by default `stream`. Only the token of a conversation can have `send` and `history`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Vec<TokenRight>>,
    /// For how long it is valid, such as `15m`: by default `1h`, and at most `24h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
}

/// A new token for a conversation.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConversationTokenRequest {
    /// What it may do; by default `stream`, and with a `start` also `send`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Vec<TokenRight>>,
    /// For how long it is valid, such as `15m`: by default `1h`, and at most `24h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// What each message starts: a queue or an applied workflow, with any options but `id` and `conversation`. Its
    /// `input` has the fields that a message cannot choose, such as the customer. A workflow's keys of budget and
    /// fairness come only from those. The token's holder can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<StartRequest>,
}

/// Parses the `ttl` of a request, to milliseconds.
///
/// # Errors
///
/// It is no duration, or too long.
pub fn ttl_ms(ttl: Option<&str>) -> Result<u64> {
    let Some(ttl) = ttl else { return Ok(TTL_MS_DEFAULT) };
    workflow::duration_ms(ttl).filter(|ms| (1..=TTL_MS_MAX).contains(ms)).ok_or_else(|| {
        ApiError::invalid(format!(
            "ttl: expected a duration above 0 and up to 24h, such as 15m; found {ttl:?}"
        ))
    })
}

/// A token for a session or a conversation.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct SessionToken {
    /// What its holder sends after `Authorization: Bearer`.
    pub token: String,
    /// When it expires: after its `ttl`, or with the caller's credential if that is earlier.
    pub expires_at: Text<Timestamp>,
}

impl fmt::Debug for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionToken").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

/// The next message of a conversation.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MessageRequest {
    /// The input of the turn. If the token fixes some of its fields, an object with the others.
    #[serde(default)]
    pub input: Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_of_a_token_names_its_session_or_conversation_and_needs_a_right() {
        for operation in TokenRight::ALL.into_iter().flat_map(TokenRight::operations) {
            let path = operation.http().unwrap().path;
            assert!(path.starts_with("/v1/sessions/{id}") || path.starts_with("/v1/conversations/{name}"));
            assert!(operation.right().is_some_and(|right| !right.is_cluster_wide()), "{operation:?}");
        }
        assert_eq!(TokenRight::of(Operation::CreateSessionToken), None);
    }

    #[test]
    fn only_the_token_of_a_page_names_a_region() {
        let named = |token: &str| region_in_header(&format!("Bearer {}", with_region(token, RegionId(7))));
        assert_eq!([named("orc_session_a.b"), named("a.b")], [Some(RegionId(7)), None]);
    }

    #[test]
    fn a_life_is_a_duration_of_up_to_a_day() {
        assert_eq!([None, Some("1.5m"), Some("1d")].map(ttl_ms), [3_600_000, 90_000, TTL_MS_MAX].map(Ok));
        for wrong in ["0s", "25h", "60", "soon"] {
            assert!(ttl_ms(Some(wrong)).unwrap_err().detail.starts_with("ttl: expected"), "{wrong}");
        }
    }
}
