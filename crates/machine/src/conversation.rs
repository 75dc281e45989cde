//! Named conversations: histories that outlive the sessions which add to them.
//!
//! A session belongs to the conversation whose lock it has, so all of them are in one shard and take turns. Forks and
//! imports have no lock. No event tells of a conversation, so a replay never writes to one.
//!
//! - **Invariant:** a conversation has the exchanges from 1 to its count, and exactly one timer.
//! - **Invariant:** an exchange holds each chunk that it refers to once.

use alloc::{boxed::Box, collections::BTreeSet, format, string::String, vec::Vec};

use ids::{Digest, SessionId, Timestamp};

use crate::{
    Durability, Effect, Key, Outcome, Read, Refusal, Row, SessionRow, Tables, Value,
    apply::{Result, check_value},
    chunk::lifetime::{add_holder, remove_holder},
    chunk_digests, limits,
    session::update::Update,
    tally, value_len,
};

/// How the key of a conversation's lock begins.
const LOCK_PREFIX: &str = "#conversation/";
/// Exchanges, and chunks that they hold, after which a command leaves the rest of a removal to the next.
const REMOVALS_PER_COMMAND: usize = 256;

const _: () = assert!(LOCK_PREFIX.len() + limits::CONVERSATION_NAME_BYTES_MAX <= limits::NAME_BYTES_MAX);

/// A conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConversationRow {
    /// Its number in the shard, from 1. A name that is used again after a deletion gets another one.
    pub id: u64,
    /// Number of its exchanges.
    pub exchanges: u64,
    /// Size of their JSON texts, in bytes.
    pub bytes: u64,
    /// The first exchange that the model was sent last time. Those before it are not sent again.
    pub context_from: u64,
    /// Time of its first exchange.
    pub created_at: Timestamp,
    /// Time of its last exchange.
    pub updated_at: Timestamp,
    /// When it is removed, unless it goes on.
    pub expires_at: Timestamp,
    /// The highest durability of the sessions that have added to it.
    pub durability: Durability,
}

/// A message of the user, and the model's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exchange {
    /// A JSON object with `prompt` and `files`.
    pub question: Value,
    /// A JSON string.
    pub answer: Value,
    /// The leader's estimate of the tokens of both.
    pub tokens: u64,
}

/// An exchange of a conversation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeRow {
    /// The session that added it, which may have been removed since.
    pub session: SessionId,
    /// When it was added.
    pub at: Timestamp,
    /// What was said.
    pub exchange: Exchange,
}

/// The output of an agent, and what it adds to the conversation of its session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The step's output.
    pub output: Value,
    /// What is added.
    pub exchange: Exchange,
    /// The id of the conversation that the leader read; 0 if there was none.
    pub conversation: u64,
    /// The first of its exchanges that the model was sent.
    pub context_from: u64,
    /// How long the conversation is kept from now on, in milliseconds.
    pub retention_ms: u64,
}

impl Exchange {
    /// Size of its JSON texts, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        (value_len(&self.question) + value_len(&self.answer)) as u64
    }

    /// The chunks that it holds.
    pub(crate) fn chunks(&self) -> BTreeSet<Digest> {
        [&self.question, &self.answer].into_iter().flat_map(chunk_digests).collect()
    }
}

impl SessionRow {
    /// The name of the conversation that it belongs to.
    #[must_use]
    pub fn conversation(&self) -> Option<&str> {
        self.admission.lock.as_ref()?.key.strip_prefix(LOCK_PREFIX)
    }
}

/// The key of a conversation's lock, which also decides its shard.
#[must_use]
pub fn conversation_lock(name: &str) -> String {
    format!("{LOCK_PREFIX}{name}")
}

/// A conversation of a tenant.
pub fn read_conversation(tables: &impl Read, tenant: &str, name: &str) -> Option<ConversationRow> {
    match tables.get(&Key::Conversation(tenant.into(), name.into())) {
        Some(Row::Conversation(row)) => Some(*row),
        _ => None,
    }
}

/// An exchange, by the id of its conversation and its number.
pub fn read_exchange(tables: &impl Read, conversation: u64, number: u64) -> Option<ExchangeRow> {
    match tables.get(&Key::Exchange(conversation, number)) {
        Some(Row::Exchange(row)) => Some(*row),
        _ => None,
    }
}

/// The timer that removes a conversation, beginning with its first exchange.
fn timer(at: Timestamp, id: u64, (tenant, name): (&str, &str)) -> Key {
    Key::ConversationTimer(at, id, 1, tenant.into(), name.into())
}

impl<T: Tables> Update<'_, T> {
    /// Checks that the session can add to a conversation.
    pub(crate) fn check_reply(&self, reply: &Reply) -> core::result::Result<(), Refusal> {
        if self.row.conversation().is_none() || !self.tables.shard().has_level_4() {
            return Err(Refusal::WrongResolution);
        }
        check_value("message", &reply.exchange.question)?;
        check_value("answer", &reply.exchange.answer)
    }

    /// Adds an exchange to the session's conversation, which begins if there is none.
    pub(crate) fn add_exchange(&mut self, reply: &Reply) {
        let (tenant, now) = (self.row.tenant.as_str(), self.now);
        let Some(name) = self.row.conversation() else { return };
        let tables = &mut *self.tables;
        let mut row = if let Some(row) = read_conversation(&*tables, tenant, name) {
            tables.delete(&timer(row.expires_at, row.id, (tenant, name)));
            row
        } else {
            let mut shard = tables.shard();
            shard.conversations += 1;
            let id = shard.conversations;
            tables.put(Key::Shard, Row::Shard(Box::new(shard)));
            ConversationRow { id, context_from: 1, created_at: now, ..ConversationRow::default() }
        };
        row.exchanges += 1;
        // Otherwise the leader has read a conversation that was deleted since.
        if reply.conversation == row.id {
            row.context_from = reply.context_from.min(row.exchanges).max(row.context_from);
        }
        row.bytes += reply.exchange.bytes();
        (row.updated_at, row.expires_at) = (now, now.plus_millis(reply.retention_ms));
        row.durability = row.durability.max(self.row.durability);
        for digest in reply.exchange.chunks() {
            add_holder(tables, digest);
        }
        let key = Key::Exchange(row.id, row.exchanges);
        let added = ExchangeRow { session: self.id, at: now, exchange: reply.exchange.clone() };
        tables.expect_none(&key);
        tables.put(key, Row::Exchange(Box::new(added)));
        tables.put(timer(row.expires_at, row.id, (tenant, name)), Row::Present);
        tally::put(tables, Key::Conversation(tenant.into(), name.into()), Row::Conversation(Box::new(row)));
        self.effects.push(Effect::Timer { at: row.expires_at });
    }
}

/// `DeleteConversation`. The name is free at once, and the timer removes the exchanges.
pub(crate) fn delete(
    tables: &mut impl Tables,
    now: Timestamp,
    (tenant, name, id): (&str, &str, u64),
    effects: &mut Vec<Effect>,
) -> Result {
    if !tables.shard().has_level_4() {
        return Err(Refusal::WrongResolution);
    }
    if let Some(row) = read_conversation(&*tables, tenant, name).filter(|row| row.id == id) {
        tally::delete(tables, &Key::Conversation(tenant.into(), name.into()));
        tables.delete(&timer(row.expires_at, id, (tenant, name)));
        tables.put(timer(now, id, (tenant, name)), Row::Present);
        effects.push(Effect::Timer { at: now });
    }
    Ok(Outcome::Done)
}

/// Fires due timers, which remove conversations. Returns whether more may be due.
///
/// The timers of the chunks that they release are due at once, so fire those afterwards.
pub(crate) fn fire_timers(tables: &mut impl Tables, now: Timestamp) -> bool {
    if tables.shard().conversations == 0 {
        return false;
    }
    let [from, to] = [0, now.0.saturating_add(1)].map(|at| timer(Timestamp(at), 0, ("", "")));
    let due = tables.scan(&from, &to, limits::TIMERS_PER_COMMAND);
    let (is_full, mut removals) = (due.len() == limits::TIMERS_PER_COMMAND, 0);
    for (key, _) in due {
        tables.delete(&key);
        let Key::ConversationTimer(at, id, mut number, tenant, name) = key else { continue };
        if read_conversation(&*tables, &tenant, &name).is_some_and(|row| row.id == id) {
            tally::delete(tables, &Key::Conversation(tenant.clone(), name.clone()));
        }
        while let Some(row) = read_exchange(&*tables, id, number) {
            if removals >= REMOVALS_PER_COMMAND {
                tables.put(Key::ConversationTimer(at, id, number, tenant, name), Row::Present);
                return true;
            }
            tables.delete(&Key::Exchange(id, number));
            for digest in row.exchange.chunks() {
                remove_holder(tables, now, digest);
                removals += 1;
            }
            removals += 1;
            number += 1;
        }
    }
    is_full
}
