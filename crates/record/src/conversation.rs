//! Named conversations.

use ids::Timestamp;
use machine::{ConversationRow, Exchange, ExchangeRow, Notes, Reply};

use super::{
    common::{durability, session, to_durability, to_session},
    missing,
};
use proto::{envelope::Error, storage};

pub(super) fn encode_row(row: &ConversationRow) -> storage::ConversationRow {
    storage::ConversationRow {
        id: row.id,
        exchanges: row.exchanges,
        bytes: row.bytes,
        context_from: row.context_from,
        created_at: row.created_at.0,
        updated_at: row.updated_at.0,
        expires_at: row.expires_at.0,
        durability: durability(row.durability),
    }
}

pub(super) fn decode_row(row: &storage::ConversationRow) -> Result<ConversationRow, Error> {
    Ok(ConversationRow {
        id: row.id,
        exchanges: row.exchanges,
        bytes: row.bytes,
        context_from: row.context_from,
        created_at: Timestamp(row.created_at),
        updated_at: Timestamp(row.updated_at),
        expires_at: Timestamp(row.expires_at),
        durability: to_durability(row.durability)?,
    })
}

pub(super) fn encode_exchange_row(row: &ExchangeRow) -> storage::ExchangeRow {
    let exchange = Some(encode_exchange(&row.exchange));
    storage::ExchangeRow { session: session(row.session), at: row.at.0, sent_at: row.sent_at.0, exchange }
}

pub(super) fn decode_exchange_row(row: storage::ExchangeRow) -> Result<ExchangeRow, Error> {
    let exchange = decode_exchange(row.exchange)?;
    let (at, sent_at) = (Timestamp(row.at), Timestamp(row.sent_at));
    Ok(ExchangeRow { session: to_session(&row.session)?, at, sent_at, exchange })
}

pub(super) fn encode_reply(reply: &Reply) -> storage::Reply {
    storage::Reply {
        output: reply.output.clone(),
        exchange: Some(encode_exchange(&reply.exchange)),
        conversation: reply.conversation,
        context_from: reply.context_from,
        retention_ms: reply.retention_ms,
        state: reply.notes.state.clone(),
        summary: reply.notes.summary.clone(),
    }
}

pub(super) fn decode_reply(reply: storage::Reply) -> Result<Reply, Error> {
    let storage::Reply { output, exchange, conversation, context_from, retention_ms, state, summary } = reply;
    let (exchange, notes) = (decode_exchange(exchange)?, Notes { state, summary });
    Ok(Reply { output, exchange, conversation, context_from, retention_ms, notes })
}

fn encode_exchange(exchange: &Exchange) -> storage::Exchange {
    let Exchange { question, answer, tokens } = exchange.clone();
    storage::Exchange { question, answer, tokens }
}

fn decode_exchange(exchange: Option<storage::Exchange>) -> Result<Exchange, Error> {
    let storage::Exchange { question, answer, tokens } = exchange.ok_or_else(|| missing("an exchange"))?;
    Ok(Exchange { question, answer, tokens })
}
