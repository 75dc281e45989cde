//! When the sessions of a workflow may begin: its `lock` or `conversation`, `priority` and `fairness`.

use machine::{IfLocked, Priority, limits};

use crate::{
    conversation::Conversation,
    tree::{Fields, Read, Reader, Text, Tree},
};

/// Maximum number of tasks in one turn of a fairness key.
const WEIGHT_MAX: u32 = 100;

/// What a workflow says about the beginning of its sessions, unless their starts say otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeclaredAdmission {
    /// The lock. Its key is a template over the input.
    pub lock: Option<machine::Lock>,
    /// Whether the lock is that of a conversation. Its key is then the template of the conversation's name.
    pub is_conversation: bool,
    /// The priority.
    pub priority: Option<Priority>,
    /// The template of the fairness key, and its weight.
    pub fairness: Option<(String, Option<u32>)>,
}

/// The fields as the file has them.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    lock: Option<Lock>,
    pub(crate) conversation: Option<Conversation>,
    priority: Option<Priority>,
    fairness: Option<Fairness>,
}

impl Admission {
    pub(crate) fn read(fields: &mut Fields<'_, '_>) -> Self {
        Self {
            lock: fields.optional("lock"),
            conversation: fields.optional("conversation"),
            priority: fields.optional("priority"),
            fairness: fields.optional("fairness"),
        }
    }

    /// The templates of its keys, with the names of their fields.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'static str, &Text)> {
        let keys = self.lock_key().into_iter().chain(self.fairness.iter().map(|fairness| &fairness.key));
        let name = self.conversation.iter().map(|conversation| ("name", &conversation.name));
        keys.map(|key| ("key", key)).chain(name)
    }

    pub(crate) fn lock_key(&self) -> Option<&Text> {
        self.lock.as_ref().map(|lock| &lock.key)
    }

    pub(crate) fn hold(&self) -> Option<&Text> {
        self.lock.as_ref()?.hold.as_ref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock.is_none()
            && self.conversation.is_none()
            && self.priority.is_none()
            && self.fairness.is_none()
    }

    /// `hold_ms` is the value of [`Self::hold`].
    pub(crate) fn declared(self, hold_ms: u64) -> DeclaredAdmission {
        let lock =
            |Lock { key, limit, if_locked, .. }| machine::Lock { key: key.value, limit, if_locked, hold_ms };
        let turn = |Conversation { name, if_locked, .. }| Lock { key: name, limit: 1, if_locked, hold: None };
        DeclaredAdmission {
            is_conversation: self.conversation.is_some(),
            lock: self.conversation.map(turn).or(self.lock).map(lock),
            priority: self.priority,
            fairness: self.fairness.map(|fairness| (fairness.key.value, fairness.weight)),
        }
    }
}

#[derive(Debug)]
struct Lock {
    key: Text,
    limit: u32,
    if_locked: IfLocked,
    hold: Option<Text>,
}

impl Read for Lock {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "a lock", reader)?;
        let key = fields.required("key");
        let (limit, max) = (fields.optional::<u32>("limit").unwrap_or(1), limits::LOCK_HOLDERS_MAX);
        if limit == 0 || limit as usize > max {
            reader.diagnostics.add(fields.position("limit"), format!("limit must be between 1 and {max}"));
        }
        let (if_locked, hold) = (fields.optional("if_locked").unwrap_or_default(), fields.optional("hold"));
        fields.deny_unknown();
        Some(Self { key: key?, limit, if_locked, hold })
    }
}

#[derive(Debug)]
struct Fairness {
    key: Text,
    weight: Option<u32>,
}

impl Read for Fairness {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let mut fields = Fields::of(tree, "fairness", reader)?;
        let (key, weight) = (fields.required("key"), fields.optional::<u32>("weight"));
        if weight.is_some_and(|weight| weight == 0 || weight > WEIGHT_MAX) {
            let message = format!("weight must be between 1 and {WEIGHT_MAX}");
            reader.diagnostics.add(fields.position("weight"), message);
        }
        fields.deny_unknown();
        Some(Self { key: key?, weight })
    }
}

impl Read for IfLocked {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &Self::ALL.map(|option| (option.name(), option)))
    }
}

impl Read for Priority {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &Self::ALL.map(|priority| (priority.name(), priority)))
    }
}
