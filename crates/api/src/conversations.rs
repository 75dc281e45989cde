//! Named conversations, whose history outlives the sessions that add to it.

use ids::{SessionId, Timestamp};
use machine::ConversationRow;
use schemars::{JsonSchema, Schema, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    Done, Text,
    endpoint::{Describe, Endpoint},
    operations::Operation,
    sessions::default_limit,
};

/// Maximum number of conversations or exchanges per page.
pub const PAGE_MAX: usize = 500;

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &GET, &EXCHANGES, &DELETE];

/// Lists the tenant's conversations.
pub const LIST: Endpoint<ConversationsQuery, (), ConversationPage> =
    Endpoint::new(Operation::ListConversations, |doc| {
        doc.summary("List the conversations by name");
    });

/// Gets a conversation.
pub const GET: Endpoint<(), (), Conversation> = Endpoint::new(Operation::GetConversation, |doc| {
    doc.summary("Get a conversation with its state, without its exchanges").path("name", name_schema());
});

/// Lists the exchanges of a conversation.
pub const EXCHANGES: Endpoint<ExchangesQuery, (), ExchangePage> =
    Endpoint::new(Operation::ListExchanges, |doc| {
        doc.summary("List the messages of a conversation with their answers, and those that are unfinished")
            .path("name", name_schema());
    });

/// Deletes a conversation, if it exists.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteConversation, |doc| {
    doc.summary("Delete a conversation; its sessions remain").path("name", name_schema());
});

pub(crate) fn name_schema() -> Schema {
    json_schema!({"type": "string", "pattern": r"^[^/\s]{1,100}$"})
}

/// Selects a page of conversations.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConversationsQuery {
    /// The page size; values outside 1 to 500 are clamped.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// A page of conversations.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ConversationPage {
    /// The conversations, by name.
    pub conversations: Vec<Conversation>,
    /// The `cursor` of the next page; null on the last page.
    pub next_cursor: Option<String>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A conversation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Conversation {
    /// Its name.
    pub name: String,
    /// The number of its exchanges.
    pub exchanges: u64,
    /// Their size, which counts against the workflow's `conversation.size`.
    pub bytes: u64,
    /// The first exchange that a model may still be sent.
    pub context_from: u64,
    /// The time of its first exchange.
    pub created_at: Text<Timestamp>,
    /// The time of its last exchange.
    pub updated_at: Text<Timestamp>,
    /// When it is removed, unless it goes on.
    pub expires_at: Text<Timestamp>,
    /// What its handlers have stored. Not in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Value>,
    /// What takes the place of the exchanges before `context_from`. Not in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// In a list of a router: the name of the region that has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Conversation {
    /// The conversation with this row.
    #[must_use]
    pub fn new(name: String, row: &ConversationRow) -> Self {
        Self {
            name,
            exchanges: row.exchanges,
            bytes: row.bytes,
            context_from: row.context_from,
            created_at: Text(row.created_at),
            updated_at: Text(row.updated_at),
            expires_at: Text(row.expires_at),
            state: None,
            summary: None,
            region: None,
        }
    }
}

/// Selects a page of exchanges.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExchangesQuery {
    /// The number of the first exchange.
    #[serde(default)]
    pub from: u64,
    /// The page size; values outside 1 to 500 are clamped. A page also ends after 1 MiB: read on from `next`.
    #[serde(default = "default_limit")]
    pub limit: usize,
    /// Whether texts and files are whole. Otherwise those above 16 KiB have only their beginning and their end.
    #[serde(default)]
    pub full: bool,
}

/// A page of exchanges.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ExchangePage {
    /// The exchanges, in the order of their answers.
    pub exchanges: Vec<Exchange>,
    /// On the last page: the turn that works, up to 32 that are in line, and up to 32 that wait for a person, oldest
    /// first. Their streams have their answers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfinished: Vec<UnfinishedTurn>,
    /// The `from` of the next page; null on the last page.
    pub next: Option<u64>,
}

/// A message whose session has not ended.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UnfinishedTurn {
    /// Its session.
    pub session: Text<SessionId>,
    /// When that was started.
    pub sent_at: Text<Timestamp>,
    /// The input of the session; null above 16 KiB.
    pub input: Value,
}

/// A call of a tool in an exchange.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ExchangeTool {
    /// The tool.
    pub name: String,
    /// Its arguments, as JSON text.
    pub arguments: String,
    /// What the model was told. Long results are shortened.
    pub result: String,
}

/// A message of the user, and the model's answer.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Exchange {
    /// Its number, counted from 1.
    pub number: u64,
    /// The session that added it, which may have been removed since.
    pub session: Text<SessionId>,
    /// When it was added.
    pub at: Text<Timestamp>,
    /// When its session was started, or for an exchange from before release 0.5, `at`. A chat shows exchanges in this
    /// order, since later messages overtake a turn that waits for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_at: Option<Text<Timestamp>>,
    /// The agent's rendered `prompt`, or the message that a handler has answered.
    pub prompt: String,
    /// The value of the agent's `files`.
    pub files: Value,
    /// The calls of tools that were made in order to answer it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tools: Vec<ExchangeTool>,
    /// The text of the model's last turn, or the output of the handler.
    pub answer: String,
    /// The estimate of its tokens, which counts against the workflow's `conversation.context_tokens`.
    pub tokens: u64,
}
