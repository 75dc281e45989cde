//! The records of named conversations.

use ids::{Dispatch, SessionId, StepId, Timestamp};
use machine::{
    Command, ConversationRow, Durability, Exchange, ExchangeRow, Key, Reply, Resolution, ResolveStep, Row,
    ShardRow,
};

fn exchange() -> Exchange {
    Exchange { question: r#"{"prompt":"Hi."}"#.into(), answer: r#""Hello.""#.into(), tokens: 601 }
}

pub(crate) fn commands(session: SessionId) -> [Command; 2] {
    let reply = Reply {
        output: "602".into(),
        exchange: exchange(),
        conversation: 603,
        context_from: 604,
        retention_ms: 605,
        notes: machine::Notes::default(),
    };
    let resolve = ResolveStep {
        session,
        step: StepId::default(),
        dispatch: Dispatch(606),
        started_at: Timestamp(607),
        resolution: Resolution::Replied(Box::new(reply)),
        report: None,
    };
    [
        Command::ResolveStep(resolve),
        Command::DeleteConversation { tenant: "t".into(), name: "c".into(), id: 608 },
    ]
}

pub(crate) fn rows(session: SessionId) -> [(Key, Row); 3] {
    let conversation = ConversationRow {
        id: 609,
        exchanges: 610,
        bytes: 611,
        context_from: 612,
        created_at: Timestamp(613),
        updated_at: Timestamp(614),
        expires_at: Timestamp(615),
        durability: Durability::Geo,
    };
    let exchange = ExchangeRow { session, at: Timestamp(616), sent_at: Timestamp(0), exchange: exchange() };
    [
        (Key::Conversation("t".into(), "c".into()), Row::Conversation(Box::new(conversation))),
        (Key::Exchange(609, 1), Row::Exchange(Box::new(exchange))),
        (Key::Shard, Row::Shard(Box::new(ShardRow { conversations: 617, ..ShardRow::default() }))),
    ]
}
