//! Values of children and pauses.

use std::sync::Arc;

use ids::{Digest, Dispatch, ScopeId, Seq, StepId, Timestamp};
use machine::{
    ChildStart, Command, Definition, EventData, Key, Node, NodeKind, OnExceeded, Parent, PauseReason, Paused,
    Refusal, Resolution, ResolveStep, Resume, Row, SessionLimits, SessionRow, SessionUsage, StepDetail,
    StepRow, Tree, Usage,
};

use crate::values::session;

fn step() -> StepId {
    StepId::new(ScopeId(401), 402)
}

fn reason() -> PauseReason {
    PauseReason { code: "cost".into(), limit: 403, spent: 404 }
}

fn limits(policy: OnExceeded) -> SessionLimits {
    SessionLimits {
        tokens: 405,
        on_exceeded: Some(policy),
        decide_within_ms: 406,
        ..SessionLimits::default()
    }
}

fn raise() -> SessionLimits {
    SessionLimits { cost_microusd: 407, ..SessionLimits::default() }
}

pub(crate) fn commands(definition: &Definition) -> [Command; 4] {
    let nodes = vec![Node { kind: NodeKind::Child, ..definition.nodes[0].clone() }];
    let child = ChildStart {
        budget: None,
        version: 0,
        branch: 0,
        session: session(),
        workflow: "w".into(),
        definition: Digest([40; 32]),
        input: "408".into(),
        labels: vec![("a".into(), "b".into())],
    };
    [
        Command::PutDefinition(Arc::new(Definition {
            nodes,
            limits: limits(OnExceeded::Stop),
            ..definition.clone()
        })),
        Command::ResolveStep(ResolveStep {
            session: session(),
            step: step(),
            dispatch: Dispatch(409),
            started_at: Timestamp(410),
            resolution: Resolution::Child(Box::new(child)),
            report: None,
        }),
        Command::Pause { session: session(), reason: reason() },
        Command::Resume(Box::new(Resume {
            session: session(),
            pause: Some(Seq(411)),
            raise: raise(),
            by: "p".into(),
        })),
    ]
}

pub(crate) fn rows(session_row: &SessionRow, step_row: &StepRow) -> Vec<(Key, Row)> {
    let models = Usage { tokens_in: 412, tokens_out: 413, cost_microusd: 414 };
    let tree = Tree {
        is_independent: false,
        parent: Some(Parent { session: session(), step: step() }),
        children: 415,
        descendants: 416,
        below: SessionUsage { steps: 417, iterations: 418, models, ..SessionUsage::default() },
        holds: true,
        paused: Some(Paused {
            event: Seq(419),
            since: Timestamp(420),
            until: Some(Timestamp(421)),
            reason: reason(),
        }),
        first_limits: Some(limits(OnExceeded::Pause)),
        kept_until: Some(Timestamp(422)),
    };
    let detail = StepDetail::Child { child: session() };
    let mut rows = vec![
        (
            Key::Session(session()),
            Row::Session(Arc::new(SessionRow { tree: Some(Box::new(tree)), ..session_row.clone() })),
        ),
        (Key::Step(session(), step()), Row::Step(Box::new(StepRow { detail, ..step_row.clone() }))),
    ];
    rows.extend(
        events()
            .map(|event| (Key::Event(session(), event.seq), Row::Event(Arc::new(event), Digest([41; 32])))),
    );
    rows
}

pub(crate) fn events() -> [machine::Event; 3] {
    [
        EventData::ChildStarted { child: session(), workflow: "w".into(), again: true },
        EventData::SessionPaused { reason: reason(), until: Some(Timestamp(423)) },
        EventData::SessionResumed { by: "p".into(), raise: Box::new(raise()) },
    ]
    .map(|data| machine::Event { seq: Seq(424), at: Timestamp(425), step: None, data })
}

pub(crate) fn refusals() -> [Refusal; 3] {
    [Refusal::NotPaused(session()), Refusal::Exceeded(Box::new(reason())), Refusal::HasParent(session())]
}
