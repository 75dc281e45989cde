//! The `conversation` of a workflow: the history that its sessions share.

use machine::IfLocked;
use serde::{Deserialize, Serialize};

use crate::tree::{Fields, Read, Reader, Text, Tree};

/// Default for the tokens of earlier exchanges that a model is sent.
const CONTEXT_TOKENS_DEFAULT: u64 = 100_000;
/// Maximum of these tokens. It bounds the rows that a step reads.
const CONTEXT_TOKENS_MAX: u64 = 2_000_000;

/// What an agent that takes part in a conversation knows of it. Its name is in the lock of the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversationSettings {
    /// Maximum number of tokens of earlier exchanges that the model is sent.
    pub context_tokens: u64,
    /// What happens if they are more, or more than the model takes.
    pub on_overflow: OnOverflow,
    /// How long the conversation is kept after its last exchange, in milliseconds.
    pub retention_ms: u64,
    /// Size beyond which it takes no further message, in bytes.
    pub bytes_max: u64,
}

impl Default for ConversationSettings {
    fn default() -> Self {
        Self {
            context_tokens: CONTEXT_TOKENS_DEFAULT,
            on_overflow: OnOverflow::default(),
            retention_ms: machine::limits::CONVERSATION_RETENTION_MS_DEFAULT,
            bytes_max: 1 << 30,
        }
    }
}

/// What happens when a conversation outgrows the context.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnOverflow {
    /// A summary takes the place of its older half.
    #[default]
    Trim,
    /// The step fails.
    Fail,
}

impl Read for OnOverflow {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &[("trim", Self::Trim), ("fail", Self::Fail)])
    }
}

/// The fields as the file has them.
#[derive(Debug)]
pub(crate) struct Conversation {
    pub(crate) name: Text,
    pub(crate) if_locked: IfLocked,
    pub(crate) context_tokens: u64,
    pub(crate) on_overflow: OnOverflow,
    pub(crate) retention: Option<Text>,
    pub(crate) size: Option<Text>,
}

impl Read for Conversation {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a conversation", reader)?;
        let name = fields.required("name");
        let if_locked = fields.optional("if_locked").unwrap_or_default();
        let context_tokens = fields.optional("context_tokens").unwrap_or(CONTEXT_TOKENS_DEFAULT);
        if !(1..=CONTEXT_TOKENS_MAX).contains(&context_tokens) {
            let message = format!("context_tokens must be between 1 and {CONTEXT_TOKENS_MAX}");
            reader.diagnostics.add(fields.position("context_tokens"), message);
        }
        let on_overflow = fields.optional("on_overflow").unwrap_or_default();
        let (retention, size) = (fields.optional("retention"), fields.optional("size"));
        fields.deny_unknown();
        Some(Self { name: name?, if_locked, context_tokens, on_overflow, retention, size })
    }
}
