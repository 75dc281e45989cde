//! Events of every kind.

use ids::{Attempt, Digest, Dispatch, ScopeId, Seq, Timestamp};
use machine::{
    CachedAnswer, Call, Event, EventData, FailureClass, Key, Report, Row, SavedResult, TokenDetails,
};

use crate::values::{end, failure, report, session, step, usage};

pub(crate) fn events() -> Vec<Event> {
    let all = [
        EventData::SessionStarted {
            keys: None,
            tenant: "t".into(),
            workflow: "w".into(),
            definition: Digest([24; 32]),
            input: "{}".into(),
        },
        EventData::StepCompleted {
            attempt: Attempt(1),
            dispatch: Dispatch(2),
            started_at: Timestamp(36),
            output: Some("4".into()),
            report: Some(Box::new(report())),
        },
        EventData::StepFailed {
            attempt: Attempt(1),
            dispatch: Dispatch(2),
            started_at: Timestamp(37),
            failure: failure(FailureClass::Permanent),
            report: None,
            retry_at: Some(Timestamp(38)),
        },
        EventData::StepDeferred {
            attempt: Attempt(1),
            dispatch: Dispatch(2),
            failure: failure(FailureClass::Transient),
            until: Timestamp(39),
        },
        EventData::StepSkipped,
        EventData::BranchChosen { case: Some(1) },
        EventData::Forked,
        EventData::MapExpanded { count: 40 },
        EventData::IterationStarted { iteration: 41 },
        EventData::RecoveryStarted { recovery: 42 },
        EventData::ItemFailed { index: 43 },
        EventData::WaitStarted { until: Some(Timestamp(44)) },
        EventData::SignalReceived { name: "s".into(), payload: "5".into(), id: 45 },
        EventData::ApprovalDecided {
            decision: "edit".into(),
            value: Some("6".into()),
            reason: "why".into(),
            by: "t".into(),
            approver: None,
            question: None,
        },
        EventData::StepRedispatched { dispatch: Dispatch(46) },
        EventData::SessionCompleted { usage: usage() },
        EventData::SessionFailed { failure: failure(FailureClass::Limit) },
        EventData::SessionCanceled { reason: "enough".into() },
        EventData::SessionRetried,
        EventData::SessionImported { origin: session(), events: 47, inherits: false },
    ];
    let event = |(number, data): (u64, EventData)| {
        let step = (number % 2 == 1).then(step);
        Event { seq: Seq(number), at: Timestamp(48 + number), step, data }
    };
    (0..).zip(all).map(event).collect()
}

pub(crate) fn cached() -> Option<CachedAnswer> {
    Some(CachedAnswer { age_ms: 123, saved_microusd: 124 })
}

pub(crate) fn saved_results() -> Vec<SavedResult> {
    let failed =
        SavedResult { name: "mail".into(), result: Err(failure(FailureClass::Transient)), part: None };
    vec![SavedResult { name: "charge".into(), result: Ok("7".into()), part: None }, failed]
}

pub(crate) fn newer_events() -> Vec<Event> {
    let token_details = TokenDetails { cached: 102, cache_written: 103, reasoning: 104, estimated: true };
    let completed = EventData::StepCompleted {
        attempt: Attempt(1),
        dispatch: Dispatch(2),
        started_at: Timestamp(105),
        output: None,
        report: Some(Box::new(Report { token_details, ..report() })),
    };
    let event = |data| Event { seq: Seq(49), at: Timestamp(99), step: Some(step()), data };
    let called = EventData::ToolsCalled {
        attempt: Attempt(1),
        dispatch: Dispatch(2),
        started_at: Timestamp(109),
        turn: 110,
        previous: Some(Seq(111)),
        first: ScopeId(112),
        calls: vec![0, 113],
        answer: "{}".into(),
        report: Some(Box::new(report())),
    };
    let reused = EventData::StepCompleted {
        attempt: Attempt(1),
        dispatch: Dispatch(2),
        started_at: Timestamp(105),
        output: None,
        report: Some(Box::new(Report { cached: cached(), ..report() })),
    };
    let queued =
        |lock: Option<&str>, until| EventData::SessionQueued { lock: lock.map(str::to_owned), until };
    vec![
        event(EventData::StepSuspected { end: end() }),
        event(completed),
        event(called),
        event(reused),
        event(queued(Some("lock"), None)),
        event(queued(None, Some(Timestamp(182)))),
        event(EventData::SessionAdmitted),
        event(EventData::ResultSaved { previous: None, saved: saved_results().remove(0) }),
        event(EventData::ResultSaved { previous: Some(Seq(190)), saved: saved_results().remove(1) }),
        event(EventData::TaskSuspended {
            previous: Some(Seq(191)),
            name: "nap".into(),
            signal: Some("wake up".into()),
            until: Some(Timestamp(192)),
        }),
        event(EventData::TaskResumed { previous: Seq(193), name: "nap".into(), signal: Some(Seq(194)) }),
        event(EventData::TaskRenewed { input: "202".into() }),
    ]
}

#[test]
fn the_details_of_a_call_keep_their_bytes_and_their_digest() {
    let (answer, adjustments) = (Some("no".into()), vec!["left out".into()]);
    let call = Call {
        provider: "p".into(),
        model: "m".into(),
        latency_ms: 8,
        failure: None,
        answer,
        adjustments,
        charge: None,
    };
    let data = EventData::StepCompleted {
        attempt: Attempt(1),
        dispatch: Dispatch(2),
        started_at: Timestamp(105),
        output: None,
        report: Some(Box::new(Report { calls: vec![call], ..Report::default() })),
    };
    let event = Event { seq: Seq(49), at: Timestamp(99), step: None, data };
    let digest = machine::event_digest(Digest([9; 32]), &event);
    assert_eq!(digest.to_string(), "fe88f1b2ffa22fd28a322fc45e10bf8a67cc29ef74599ca1c9f333e6b4e69497");
    let row = Row::Event(event.into(), digest);
    let bytes = record::encode_row(&row);
    let pinned = b"\x0a\x01p\x12\x01m\x18\x08\x2a\x02no\x32\x08left out";
    assert!(bytes.windows(pinned.len()).any(|window| window == pinned), "{bytes:?}");
    assert_eq!(record::decode_row(&Key::Event(session(), Seq(49)), &bytes).unwrap(), row);
}
