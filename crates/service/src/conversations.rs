//! Named conversations: reading, listing and deleting them. Only the turns of their sessions add to them.

use std::collections::BTreeSet;

use api::{
    ApiError, Result, Text,
    conversations::{
        Conversation, ConversationPage, Exchange, ExchangePage, ExchangesQuery, PAGE_MAX, UnfinishedTurn,
    },
};
use consensus::Group;
use futures_util::future::{try_join, try_join_all};
use ids::{Seq, SessionId, ShardId, Timestamp};
use machine::{
    Command, ConversationRow, Durability, Key, Name, NameKind, Read, Row, conversation_lock, limits,
    open_turns, read_conversation, read_exchange,
};
use serde_json::Value;

use crate::{
    errors,
    large_values::read_page_in_turn,
    names::Names,
    session_store::{SessionStore, prefetch_for},
    shards::Shards,
    show::{PAGE_BYTES, TEXT_BYTES_MAX, shorten},
};

/// Number of exchanges that are fetched from another node together. Each may have two values of 256 KiB.
const PREFETCHED_MAX: usize = 64;
/// Number of turns in line that are listed, and of turns that wait for a person.
const UNFINISHED_MAX: usize = 32;

/// Reads, lists and deletes the tenants' conversations.
#[derive(Debug)]
pub struct Conversations {
    pub(crate) shards: Shards,
    pub(crate) store: SessionStore,
    pub(crate) names: Names,
}

impl Conversations {
    /// The tenant's conversations, by name. A page begins after the conversation `after`.
    pub async fn list(&self, tenant: &str, after: Option<&str>, limit: usize) -> Result<ConversationPage> {
        let (rows, next_cursor) = self
            .shards
            .page_by_name(Key::Conversation, tenant, (after, limit.clamp(1, PAGE_MAX)), |_, row| match row {
                (Key::Conversation(_, name), Row::Conversation(row)) => Some((name.clone(), (name, *row))),
                _ => None,
            })
            .await?;
        let geo = rows.iter().filter(|(_, row)| row.durability == Durability::Geo);
        let shards: BTreeSet<ShardId> =
            geo.map(|(name, _)| self.shard_of_conversation(tenant, name)).collect();
        let copies = shards
            .into_iter()
            .map(|shard| async move { self.store.until_all_durable(self.shards.group(shard)?).await });
        try_join(try_join_all(copies), self.shards.until_all_copied()).await?;
        let conversations = rows.into_iter().map(|(name, row)| Conversation::new(name, &row)).collect();
        Ok(ConversationPage { conversations, next_cursor, missing_regions: Vec::new() })
    }

    /// Refuses a conversation that lives in another region, and names that one.
    pub async fn check_region(&self, tenant: &str, name: &str) -> Result<()> {
        self.names.locate(&name_of(tenant, name)).await.map(drop)
    }

    /// A conversation.
    pub async fn get(&self, tenant: &str, name: &str) -> Result<Conversation> {
        let (group, row) = self.find(tenant, name).await?;
        let (row, view) = (row.ok_or_else(|| not_found(name))?, group.latest());
        let read =
            |stored: Option<machine::Value>| serde_json::from_slice::<Value>(&view.content(&stored?)?).ok();
        let notes = machine::read_notes(&view, row.id);
        let summary = read(notes.summary).and_then(|summary| serde_json::from_value(summary).ok());
        let conversation =
            Conversation { state: read(notes.state), summary, ..Conversation::new(name.to_owned(), &row) };
        view.check().map_err(errors::storage)?;
        Ok(conversation)
    }

    /// A page of the exchanges of a conversation.
    pub async fn exchanges(&self, tenant: &str, name: &str, query: ExchangesQuery) -> Result<ExchangePage> {
        let group = self.locate(tenant, name).await?;
        // Before the conversation, so that a turn which ends meanwhile is not missed in both.
        let turns = {
            let view = group.view();
            let turns = open_turns(&view, tenant, name, UNFINISHED_MAX);
            view.check().map_err(errors::storage)?;
            turns
        };
        // A conversation has no row before its first answer.
        let row = self.durable_row(group, tenant, name).await?;
        let row = row.or_else(|| (!turns.is_empty()).then(ConversationRow::default));
        let (group, row) = (group.clone(), row.ok_or_else(|| not_found(name))?);
        // An exchange may have megabytes.
        let reading = read_page_in_turn(tenant, row.bytes, move || -> Result<Option<ExchangePage>> {
            let view = group.view();
            if !group.is_hosted() {
                let numbers = (query.from.max(1)..=row.exchanges).take(query.limit.min(PREFETCHED_MAX));
                prefetch_for(&view, |rows| {
                    numbers.clone().for_each(|number| drop(read_exchange(rows, row.id, number)))
                });
            }
            let page = read_page(&view, &row, &query, &turns);
            view.check().map_err(errors::storage)?;
            Ok(page)
        });
        let page = reading.await?;
        page.ok_or_else(|| not_found(name))
    }

    /// Deletes a conversation, if it exists. Its sessions remain.
    pub async fn delete(&self, tenant: &str, name: &str) -> Result<()> {
        let (group, Some(row)) = self.find(tenant, name).await? else { return Ok(()) };
        let command =
            Command::DeleteConversation { tenant: tenant.to_owned(), name: name.to_owned(), id: row.id };
        self.shards.propose(group, command).await?;
        if row.durability == Durability::Geo {
            self.store.until_all_durable(group).await?;
        }
        self.names.give_up(&name_of(tenant, name)).await;
        Ok(())
    }

    async fn find(&self, tenant: &str, name: &str) -> Result<(&Group, Option<ConversationRow>)> {
        let group = self.locate(tenant, name).await?;
        Ok((group, self.durable_row(group, tenant, name).await?))
    }

    /// The shard of a conversation. Refuses one of another region.
    async fn locate(&self, tenant: &str, name: &str) -> Result<&Group> {
        check_name(name).map_err(ApiError::invalid)?;
        self.names.locate(&name_of(tenant, name)).await
    }

    /// Reads the row of a conversation, and waits until that cannot be lost.
    async fn durable_row(&self, group: &Group, tenant: &str, name: &str) -> Result<Option<ConversationRow>> {
        let row = {
            let view = group.latest();
            let row = read_conversation(&view, tenant, name);
            view.check().map_err(errors::storage)?;
            row
        };
        if row.is_some_and(|row| row.durability == Durability::Geo) {
            self.store.until_all_durable(group).await?;
        } else {
            self.shards.until_copied(group).await?;
        }
        Ok(row)
    }

    fn shard_of_conversation(&self, tenant: &str, name: &str) -> ShardId {
        self.shards.shard_of(name_of(tenant, name).shard_hash())
    }
}

fn name_of(tenant: &str, conversation: &str) -> Name {
    Name::new(NameKind::Lock, tenant, &conversation_lock(conversation))
}

/// Checks the name of a conversation, which is part of a URL and of the key of a lock.
pub fn check_name(name: &str) -> std::result::Result<(), String> {
    let bytes_max = limits::CONVERSATION_NAME_BYTES_MAX;
    let is_allowed = |char: char| char != '/' && !char.is_whitespace() && !char.is_control();
    // Clients take `.` and `..` in a URL for directories.
    if (1..=bytes_max).contains(&name.len()) && name.chars().all(is_allowed) && !matches!(name, "." | "..") {
        return Ok(());
    }
    let found = &name[..name.floor_char_boundary(limits::NAME_BYTES_MAX)];
    Err(format!(
        "conversation.name: expected 1 to {bytes_max} bytes without spaces, control characters and `/`, such as an \
         email address; found {found:?}"
    ))
}

fn not_found(name: &str) -> ApiError {
    ApiError::not_found(format!("conversation {name:?}"))
}

/// `None` if the conversation has been deleted meanwhile.
fn read_page(
    view: &impl Read,
    conversation: &ConversationRow,
    query: &ExchangesQuery,
    turns: &[SessionId],
) -> Option<ExchangePage> {
    let text_bytes_max = if query.full { usize::MAX } else { TEXT_BYTES_MAX };
    let read = |stored: machine::Value| -> Option<Value> {
        let mut value = serde_json::from_slice(&view.content(&stored)?).ok()?;
        shorten(&mut value, text_bytes_max);
        Some(value)
    };
    let text = |value: Value| serde_json::from_value::<String>(value).ok();
    let (mut exchanges, mut number, mut bytes) = (Vec::new(), query.from.max(1), 0);
    let limit = query.limit.clamp(1, PAGE_MAX);
    while number <= conversation.exchanges && exchanges.len() < limit && bytes < PAGE_BYTES as u64 {
        let row = read_exchange(view, conversation.id, number)?;
        bytes += row.exchange.bytes();
        let mut question = read(row.exchange.question)?;
        exchanges.push(Exchange {
            number,
            session: Text(row.session),
            at: Text(row.at),
            sent_at: Some(Text(if row.sent_at == Timestamp(0) { row.at } else { row.sent_at })),
            prompt: text(question.get_mut("prompt")?.take())?,
            files: question.get_mut("files")?.take(),
            tools: question
                .get_mut("tools")
                .and_then(|tools| serde_json::from_value(tools.take()).ok())
                .unwrap_or_default(),
            answer: text(read(row.exchange.answer)?)?,
            tokens: row.exchange.tokens,
        });
        number += 1;
    }
    let next = (number <= conversation.exchanges).then_some(number);
    let unfinished = if next.is_none() { read_unfinished(view, turns, &exchanges) } else { Vec::new() };
    Some(ExchangePage { exchanges, unfinished, next })
}

/// One that has ended a moment ago stays in the list unless the page has its exchange, or a client would miss it.
fn read_unfinished(view: &impl Read, turns: &[SessionId], page: &[Exchange]) -> Vec<UnfinishedTurn> {
    let read = |&id: &SessionId| {
        let is_listed = page.iter().any(|exchange| exchange.session.0 == id);
        let row = view.session(id).filter(|row| !(is_listed && row.status.is_ended()))?;
        let stored = view.value(id, Seq(0)).filter(|stored| machine::value_len(stored) <= TEXT_BYTES_MAX);
        let input = stored.and_then(|stored| serde_json::from_slice::<Value>(&view.content(&stored)?).ok());
        Some(UnfinishedTurn {
            session: Text(id),
            sent_at: Text(row.created_at),
            input: input.unwrap_or_default(),
        })
    };
    let mut unfinished: Vec<UnfinishedTurn> = turns.iter().filter_map(read).collect();
    unfinished.sort_by_key(|turn| turn.sent_at.0);
    unfinished
}
