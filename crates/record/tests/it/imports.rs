//! The records of imports in stages, and of corrections.

use std::{collections::BTreeMap, sync::Arc};

use ids::{Digest, Seq, StepId, Timestamp};
use machine::{
    Command, Corrections, Durability, Event, EventData, HistoryHead, HistoryPart, ImportRow, ImportStage,
    Key, Row, SessionRow, ShardRow,
};

use crate::values::history;

fn head() -> HistoryHead {
    let machine::History { origin, labels, limits, .. } = history();
    HistoryHead {
        lock: None,
        budgets: Vec::new(),
        origin,
        labels,
        limits,
        definition: Digest([24; 32]),
        events: 501,
        digest: Digest([52; 32]),
    }
}

fn correction() -> Event {
    let data = EventData::SessionCorrected { definition: Digest([53; 32]) };
    Event { seq: Seq(504), at: Timestamp(505), step: None, data }
}

fn part() -> HistoryPart {
    let started = BTreeMap::from([(StepId::default(), Timestamp(506))]);
    HistoryPart { before: Digest([57; 32]), events: vec![correction()], items: history().items, started }
}

pub(crate) fn commands() -> Vec<Command> {
    let session = head().origin;
    let stages = [
        ImportStage::Begin { head: head(), durability: Durability::Geo },
        ImportStage::Chunks(vec![Digest([58; 32])]),
        ImportStage::Events(part()),
    ];
    let mut commands = vec![Command::Correct { session, definition: Digest([53; 32]), version: 0 }];
    commands.extend(stages.map(|stage| Command::Import {
        session,
        tenant: "t".into(),
        stage: Arc::new(stage),
        version: 0,
    }));
    commands
}

pub(crate) fn rows(session: &SessionRow) -> Vec<(Key, Row)> {
    let (id, definitions) = (head().origin, vec![Digest([59; 32])]);
    let corrections = Some(Arc::new(Corrections { definitions: definitions.clone(), limits: head().limits }));
    let corrected = Row::Session(Arc::new(SessionRow { corrections, ..session.clone() }));
    let import = ImportRow {
        tenant: "t".into(),
        head: head(),
        durability: Durability::Geo,
        next: Seq(510),
        chain: Digest([51; 32]),
        definitions,
        chunks: 512,
        expires_at: Some(Timestamp(513)),
    };
    let digest = machine::event_digest(Digest([57; 32]), &correction());
    vec![
        (Key::Staged(id, Box::new(Key::Session(id))), corrected),
        (Key::Import(id), Row::Import(Box::new(import))),
        (Key::Event(id, Seq(504)), Row::Event(Arc::new(correction()), digest)),
        (Key::Shard, Row::Shard(Box::new(ShardRow { imports: 514, ..ShardRow::default() }))),
    ]
}

#[test]
fn the_head_and_the_parts_of_a_history_are_read_as_they_were_written() {
    let (sealed_head, sealed_part) =
        (record::encode_history_head(&head()), record::encode_history_part(&part()));
    assert_eq!(record::decode_history_head(&sealed_head), Ok(head()));
    assert_eq!(record::decode_history_part(&sealed_part), Ok(part()));
    assert!(record::decode_history_part(&sealed_head).is_err());
}
