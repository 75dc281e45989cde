//! Values of feature level 5: the keys of effects and starts, and what else sessions record since.

use std::sync::Arc;

use ids::{Digest, Dispatch, ScopeId, Seq, StepId, Timestamp};
use machine::{
    Call, Charge, Command, EffectKeys, Event, EventData, History, IfLocked, Key, Lock, Row, StepDetail, Tree,
    Usage, event_digest,
};

use crate::{rows, values};

pub(crate) fn encodings() -> Vec<(&'static str, Vec<u8>)> {
    let (session, usage) = (values::session(), Usage { tokens_in: 701, tokens_out: 702, cost_microusd: 703 });
    let keys = Some(Arc::new(EffectKeys { root: session, branch: 704, numbered_scopes: 705 }));
    let stopped = Call { charge: Some(Charge { usage, ..Charge::default() }), ..Call::default() };
    let mut all = Vec::new();
    for command in [
        Command::ClaimKey { tenant: "t".into(), key: "k".into(), session },
        Command::CountStopped { session, step: values::step(), calls: vec![stopped] },
    ] {
        let bytes = record::encode_command(&command);
        assert_eq!(record::decode_command(&bytes).unwrap(), command);
        all.push(("command of level 5", bytes.to_vec()));
    }
    let first =
        |is_wanted: fn(&Key) -> bool| rows::rows().into_iter().find(|(_, key, _)| is_wanted(key)).unwrap();
    for (_, key, mut row) in
        [first(|key| matches!(key, Key::Session(_))), first(|key| matches!(key, Key::Step(..)))]
    {
        match &mut row {
            Row::Session(row) => {
                let row = Arc::make_mut(row);
                (row.keys, row.stopped) = (keys.clone(), usage);
                row.first_approval = Some((StepId::new(ScopeId(706), 707), Dispatch(708)));
                row.tree = Some(Box::new(Tree { is_independent: true, ..Tree::default() }));
            }
            Row::Step(row) => (row.interrupted, row.renewals) = (StepDetail::Child { child: session }, 709),
            other => panic!("{other:?}"),
        }
        let bytes = record::encode_row(&row);
        assert_eq!(record::decode_row(&key, &bytes).unwrap(), row);
        all.push(("row of level 5", bytes.to_vec()));
    }
    let (tenant, workflow, definition, input) = ("t".into(), "w".into(), Digest([7; 32]), "1".into());
    let events = [
        EventData::SessionStarted { tenant, workflow, definition, input, keys },
        EventData::SessionImported { origin: session, events: 1, inherits: true },
    ];
    let events: Vec<Event> = (0..)
        .zip(events)
        .map(|(seq, data)| Event { seq: Seq(seq), at: Timestamp(709), step: None, data })
        .collect();
    all.push(("digest of events of level 5", events.iter().fold(Digest::default(), event_digest).0.to_vec()));
    let lock = Some(Lock { key: "l".into(), limit: 710, if_locked: IfLocked::Refuse, hold_ms: 711 });
    let history = History { events, lock, ..values::history() };
    let bytes = record::encode_history(&history);
    assert_eq!(record::decode_history(&bytes).unwrap(), history);
    all.push(("history of level 5", bytes.to_vec()));
    all
}

#[test]
fn versions_and_pins_are_read_as_they_were_written() {
    let (session, queues, version) =
        (values::session(), vec!["a".to_owned(), "b".to_owned()], "v".to_owned());
    let pin = machine::VersionPin { queue: "a".into(), version: version.clone() };
    for update in [
        machine::VersionUpdate::Register {
            tenant: "t".into(),
            queues: queues.clone(),
            version: version.clone(),
        },
        machine::VersionUpdate::Pin { session, pin: pin.clone() },
        machine::VersionUpdate::Move { session, queues, version: String::new() },
    ] {
        let command = Command::Versions(Box::new(update));
        assert_eq!(record::decode_command(&record::encode_command(&command)).unwrap(), command);
    }
    let (_, key, mut row) =
        rows::rows().into_iter().find(|(_, key, _)| matches!(key, Key::Session(_))).unwrap();
    if let Row::Session(row) = &mut row {
        Arc::make_mut(row).pins.push(pin);
    }
    let known = Row::Versions(vec![machine::KnownVersion { queue: "a".into(), version, rank: 712 }]);
    for (key, row) in [(key, row), (Key::Versions("t".into()), known)] {
        assert_eq!(record::decode_row(&key, &record::encode_row(&row)).unwrap(), row);
    }
}

#[test]
fn trials_and_scores_are_read_as_they_were_written() {
    let session = values::session();
    let score = machine::Score { name: "a".into(), value: "1".into(), comment: "b".into(), by: "c".into() };
    let finding = machine::Finding::new(machine::Finding::MISSING, "d", "e");
    for update in
        [machine::ReviewUpdate::Score(score.clone()), machine::ReviewUpdate::Finding(finding.clone())]
    {
        let command = Command::Review { session, update: Box::new(update) };
        assert_eq!(record::decode_command(&record::encode_command(&command)).unwrap(), command);
    }
    let (_, key, mut row) =
        rows::rows().into_iter().find(|(_, key, _)| matches!(key, Key::Session(_))).unwrap();
    if let Row::Session(row) = &mut row {
        let row = Arc::make_mut(row);
        let scores = vec![(score, Timestamp::from_millis(713))];
        row.review =
            Some(Arc::new(machine::Review { scores, trials: vec![session], findings: vec![finding] }));
        row.admission.trial = Some(Arc::new(machine::Trial {
            original: session,
            conversation: "f".into(),
            queues: vec!["g".into()],
            version: "h".into(),
            live: vec!["i".into()],
            matches_by_name: true,
        }));
    }
    assert_eq!(record::decode_row(&key, &record::encode_row(&row)).unwrap(), row);
}
