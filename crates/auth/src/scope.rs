//! What the token for a session or a conversation is confined to.

use api::{Operation, Right, session_tokens::TokenRight};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What a token may do, and where.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// Where.
    pub target: Target,
    /// What.
    pub rights: Vec<TokenRight>,
    /// The request that starts a turn of the conversation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Value>,
}

/// What a token is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The session with this id.
    Session(String),
    /// The conversation with this name, and its sessions.
    Conversation(String),
}

impl Scope {
    /// The fields of the input that no message can choose, if the token sends messages.
    #[must_use]
    pub fn fixed_input(&self) -> Option<Value> {
        Some(self.start.as_ref()?["input"].as_object().cloned().unwrap_or_default().into())
    }

    /// The rights that the maker of the token needs.
    pub(crate) fn needed_rights(&self) -> impl Iterator<Item = Right> {
        self.rights.iter().flat_map(|right| right.operations()).copied().filter_map(Operation::right)
    }
}
