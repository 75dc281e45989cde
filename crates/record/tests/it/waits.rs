//! The waits of tasks, and the details of their parts.

use ids::{Attempt, Digest, Dispatch, Seq, StepId, Timestamp};
use machine::{
    Approval, ChildStart, Command, Decision, Event, EventData, Key, NewWait, OpenWait, Opening, OutputRef,
    Part, Report, Resolution, ResolveStep, Row, SavedResult, StepDetail, StepRow, StepStatus, WaitKind,
    event_digest,
};

use crate::values::session;

fn kinds() -> [WaitKind; 4] {
    [WaitKind::Timer, WaitKind::Signal("go".into()), WaitKind::Question, WaitKind::Child(session())]
}

fn wait(kind: WaitKind) -> NewWait {
    NewWait { name: "n".into(), kind, for_ms: 1, title: "t".into(), value: Some("2".into()), role: None }
}

fn commands() -> Vec<(&'static str, Command)> {
    let resolve = |resolution| {
        let (step, dispatch, started_at) = (StepId::default(), Dispatch(3), Timestamp(4));
        Command::ResolveStep(ResolveStep {
            session: session(),
            step,
            dispatch,
            started_at,
            resolution,
            report: None,
        })
    };
    let (definition, labels) = (Digest([5; 32]), Vec::new());
    let child = Some(ChildStart {
        budget: None,
        version: 0,
        branch: 0,
        session: session(),
        workflow: "w".into(),
        definition,
        input: "6".into(),
        labels,
    });
    let opening = Opening { wait: wait(WaitKind::Child(session())), child };
    let approval =
        Approval { decision: Decision::Approve, by: "t".into(), approver: None, question: Some(Seq(7)) };
    vec![
        ("command that opens a wait", resolve(Resolution::Opened(opening.into()))),
        ("command that lets a task wait", resolve(Resolution::Waiting { closed: vec!["c".into()] })),
        ("command Approve of a question", Command::Approve { session: session(), step: None, approval }),
    ]
}

fn events() -> Vec<(&'static str, EventData)> {
    let report = Some(Report { model: "m".into(), ..Report::default() });
    let part = Part {
        kind: "model".into(),
        input: Some("8".into()),
        duration_ms: 9,
        failure_data: Some("1".into()),
        report,
        ..Part::default()
    };
    let saved = SavedResult { name: "p".into(), result: Ok("2".into()), part: Some(part.into()) };
    let (decision, reason, by, question) = ("approve".into(), String::new(), "t".into(), Some(Seq(3)));
    let names =
        ["row of a timer", "row of a wait for a signal", "row of a question", "row of a wait for a child"];
    let opened = names.into_iter().zip(kinds().map(|kind| EventData::WaitOpened(wait(kind).into())));
    let others = [
        ("row result_saved with details", EventData::ResultSaved { previous: None, saved }),
        ("row task_waiting", EventData::TaskWaiting { previous: Some(Seq(2)), closed: vec!["c".into()] }),
        ("row task_woken", EventData::TaskWoken),
        (
            "row of an answer",
            EventData::ApprovalDecided { decision, value: None, reason, by, approver: None, question },
        ),
    ];
    opened.chain(others).collect()
}

fn step() -> StepRow {
    let (opened, since, until, answered) = (Seq(1), Timestamp(2), Some(Timestamp(3)), Some(Seq(4)));
    let open = |kind| OpenWait { name: "n".into(), kind, opened, since, until, answered, rejoins: true };
    StepRow {
        interrupted: StepDetail::None,
        renewals: 0,
        recovering_since: None,
        status: StepStatus::Waiting,
        attempt: Attempt(1),
        dispatch: Dispatch(1),
        ready_at: since,
        started_at: None,
        ended_at: None,
        remaining: 0,
        output: OutputRef::None,
        failed: None,
        timer: None,
        detail: StepDetail::None,
        suspicions: Vec::new(),
        waits: kinds().map(open).into(),
    }
}

/// The bytes of each value, which are checked to decode to it. Those of an event include its digest.
pub(crate) fn encodings() -> Vec<(&'static str, Vec<u8>)> {
    let mut encodings = Vec::new();
    for (name, command) in commands() {
        let bytes = record::encode_command(&command);
        assert_eq!(record::decode_command(&bytes).unwrap(), command, "{name}");
        encodings.push((name, bytes.to_vec()));
    }
    let events = events().into_iter().map(|(name, data)| {
        let event = Event { seq: Seq(4), at: Timestamp(5), step: None, data };
        let digest = event_digest(Digest([9; 32]), &event);
        (name, Key::Event(session(), Seq(4)), Row::Event(event.into(), digest))
    });
    let step =
        ("row of a task with waits", Key::Step(session(), StepId::default()), Row::Step(step().into()));
    for (name, key, row) in events.chain([step]) {
        let bytes = record::encode_row(&row);
        assert_eq!(record::decode_row(&key, &bytes).unwrap(), row, "{name}");
        encodings.push((name, bytes.to_vec()));
    }
    encodings
}
