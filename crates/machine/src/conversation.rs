//! Named conversations: histories that outlive the sessions which add to them.
//!
//! A session belongs to the conversation whose lock it has, so all of them are in one shard and take turns. Forks and
//! imports have no lock. No event tells of a conversation, so a replay never writes to one.
//!
//! - **Invariant:** a conversation has the exchanges from 1 to its count, and exactly one timer. Its [`Notes`] are
//!   stored as the exchange 0, so that whatever copies or removes its rows covers them.
//! - **Invariant:** an exchange holds each chunk that it refers to once.

use alloc::{boxed::Box, collections::BTreeSet, format, string::String, vec::Vec};

use ids::{Digest, SessionId, Timestamp};

use crate::{
    Durability, Effect, Feature, Key, Outcome, Part, Read, Refusal, Row, SavedResult, SessionRow, Tables,
    Value,
    apply::{Result, check_len, check_value},
    chunk::lifetime::{add_holder, remove_holder},
    chunk_digests, limits,
    session::update::Update,
    tally, value_len,
};

/// How the key of a conversation's lock begins.
const LOCK_PREFIX: &str = "#conversation/";
/// Exchanges, and chunks that they hold, after which a command leaves the rest of a removal to the next.
const REMOVALS_PER_COMMAND: usize = 256;
/// The number of the exchange whose question is the state, and whose answer is the summary. Empty stands for none.
const NOTES: u64 = 0;

const _: () = assert!(LOCK_PREFIX.len() + limits::CONVERSATION_NAME_BYTES_MAX <= limits::NAME_BYTES_MAX);

/// A conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConversationRow {
    /// Its number in the shard, from 1. A name that is used again after a deletion gets another one.
    pub id: u64,
    /// Number of its exchanges.
    pub exchanges: u64,
    /// Size of their JSON texts and of its notes, in bytes.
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
    /// A JSON object with `prompt` and `files`. Since feature level 5, it may also have the calls of tools.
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
    /// When that session was started. Since feature level 5, and 0 before.
    pub sent_at: Timestamp,
    /// What was said.
    pub exchange: Exchange,
}

/// What a conversation keeps beside its exchanges. Since feature level 5.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Notes {
    /// What its handlers have stored: a JSON object.
    pub state: Option<Value>,
    /// What takes the place of the exchanges before its context: a JSON string.
    pub summary: Option<Value>,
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
    /// The notes that change. The summary covers all exchanges before `context_from`.
    pub notes: Notes,
}

impl Reply {
    /// The values that the conversation stores of it.
    pub(crate) fn conversation_values(&self) -> impl Iterator<Item = &Value> {
        [&self.exchange.question, &self.exchange.answer]
            .into_iter()
            .chain(&self.notes.state)
            .chain(&self.notes.summary)
    }
}

impl SavedResult {
    /// The state that it gives the conversation of its session.
    pub(crate) fn state(&self) -> Option<&Value> {
        self.part.as_ref().filter(|part| part.kind == Part::STATE)?;
        self.result.as_ref().ok()
    }
}

pub(crate) fn check_state(state: &Value) -> core::result::Result<(), Refusal> {
    check_len("the state of the conversation", value_len(state), limits::CONVERSATION_STATE_BYTES_MAX)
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

/// The notes of a conversation, by its id.
pub fn read_notes(tables: &impl Read, conversation: u64) -> Notes {
    let Some(ExchangeRow { exchange, .. }) = read_exchange(tables, conversation, NOTES) else {
        return Notes::default();
    };
    let [state, summary] =
        [exchange.question, exchange.answer].map(|value| (!value.is_empty()).then_some(value));
    Notes { state, summary }
}

/// Returns how many bytes the notes had.
fn remove_notes(tables: &mut impl Tables, now: Timestamp, conversation: u64) -> u64 {
    let Some(ExchangeRow { exchange, .. }) = read_exchange(&*tables, conversation, NOTES) else { return 0 };
    tables.delete(&Key::Exchange(conversation, NOTES));
    for digest in exchange.chunks() {
        remove_holder(tables, now, digest);
    }
    exchange.bytes()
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
        if reply.notes != Notes::default() && !self.tables.shard().has(Feature::Turns) {
            return Err(Refusal::WrongResolution);
        }
        reply.notes.state.iter().try_for_each(check_state)?;
        reply.notes.summary.iter().try_for_each(|summary| check_value("summary", summary))?;
        check_value("message", &reply.exchange.question)?;
        check_value("answer", &reply.exchange.answer)
    }

    /// Adds an exchange to the session's conversation, which begins if there is none.
    pub(crate) fn add_exchange(&mut self, reply: &Reply) {
        let Some(mut row) = self.open_conversation() else { return };
        row.exchanges += 1;
        let before = row.context_from;
        // Otherwise the leader has read a conversation that was deleted since.
        if reply.conversation == row.id {
            row.context_from = reply.context_from.min(row.exchanges).max(before);
        }
        // A turn that has waited may bring an older summary than the present one.
        let summary = reply.notes.summary.clone().filter(|_| row.context_from > before);
        self.change_notes(&mut row, Notes { state: reply.notes.state.clone(), summary });
        row.bytes += reply.exchange.bytes();
        row.expires_at = self.now.plus_millis(reply.retention_ms);
        for digest in reply.exchange.chunks() {
            add_holder(self.tables, digest);
        }
        let key = Key::Exchange(row.id, row.exchanges);
        let sent_at =
            if self.tables.shard().has(Feature::Turns) { self.row.created_at } else { Timestamp(0) };
        let added = ExchangeRow { session: self.id, at: self.now, sent_at, exchange: reply.exchange.clone() };
        self.tables.expect_none(&key);
        self.tables.put(key, Row::Exchange(Box::new(added)));
        self.close_conversation(row);
    }

    /// Replaces the state of the session's conversation, if it has one.
    pub(crate) fn save_state(&mut self, state: &Value) {
        if self.tables.shard().has(Feature::Turns)
            && let Some(mut row) = self.open_conversation()
        {
            self.change_notes(&mut row, Notes { state: Some(state.clone()), summary: None });
            self.close_conversation(row);
        }
    }

    /// The row of the session's conversation, or a new one. [`Update::close_conversation`] has to follow.
    fn open_conversation(&mut self) -> Option<ConversationRow> {
        let (tenant, name, now) = (self.row.tenant.as_str(), self.row.conversation()?, self.now);
        if let Some(row) = read_conversation(&*self.tables, tenant, name) {
            self.tables.delete(&timer(row.expires_at, row.id, (tenant, name)));
            return Some(row);
        }
        let mut shard = self.tables.shard();
        shard.conversations += 1;
        let (id, expires_at) =
            (shard.conversations, now.plus_millis(limits::CONVERSATION_RETENTION_MS_DEFAULT));
        self.tables.put(Key::Shard, Row::Shard(Box::new(shard)));
        Some(ConversationRow {
            id,
            context_from: 1,
            created_at: now,
            expires_at,
            ..ConversationRow::default()
        })
    }

    fn close_conversation(&mut self, mut row: ConversationRow) {
        let (tenant, Some(name)) = (self.row.tenant.as_str(), self.row.conversation()) else { return };
        row.updated_at = self.now;
        row.durability = row.durability.max(self.row.durability);
        self.tables.put(timer(row.expires_at, row.id, (tenant, name)), Row::Present);
        tally::put(
            self.tables,
            Key::Conversation(tenant.into(), name.into()),
            Row::Conversation(Box::new(row)),
        );
        self.effects.push(Effect::Timer { at: row.expires_at });
    }

    /// Replaces those notes that are given.
    fn change_notes(&mut self, row: &mut ConversationRow, given: Notes) {
        if given == Notes::default() {
            return;
        }
        let old = read_notes(&*self.tables, row.id);
        let [question, answer] =
            [given.state.or(old.state), given.summary.or(old.summary)].map(Option::unwrap_or_default);
        let exchange = Exchange { question, answer, tokens: 0 };
        // First, so that a chunk which both have never lacks a holder.
        for digest in exchange.chunks() {
            add_holder(self.tables, digest);
        }
        row.bytes = row.bytes + exchange.bytes() - remove_notes(self.tables, self.now, row.id);
        let notes = ExchangeRow { session: self.id, at: self.now, sent_at: Timestamp(0), exchange };
        self.tables.put(Key::Exchange(row.id, NOTES), Row::Exchange(Box::new(notes)));
        if self.tables.shard().chunks > 0 {
            self.effects.push(Effect::Timer { at: self.now });
        }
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
        remove_notes(tables, now, id);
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
