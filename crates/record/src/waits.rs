//! The waits of tasks, and the details of their parts.

use ids::{Seq, Timestamp};
use machine::{NewWait, OpenWait, Opening, Part, PartItem, WaitKind};

use super::{
    common::{report, session, to_report, to_session},
    missing, tree,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, wait_kind::Kind},
};

pub(super) fn encode_part(part: &Part) -> Box<storage::Part> {
    Box::new(storage::Part {
        kind: part.kind.clone(),
        input: part.input.clone(),
        duration_ms: part.duration_ms,
        failure_data: part.failure_data.clone(),
        report: part.report.as_ref().map(report),
        items: part.items.iter().cloned().map(encode_item).collect(),
        subject: part.subject.clone(),
    })
}

fn encode_item(item: PartItem) -> storage::PartItem {
    let PartItem { kind, agent, call, tool, tool_call, text, failed, hidden } = item;
    storage::PartItem { kind, agent, call, tool, tool_call, text, failed, hidden }
}

fn decode_item(item: storage::PartItem) -> PartItem {
    let storage::PartItem { kind, agent, call, tool, tool_call, text, failed, hidden } = item;
    PartItem { kind, agent, call, tool, tool_call, text, failed, hidden }
}

pub(super) fn decode_part(part: storage::Part) -> Result<Box<Part>, Error> {
    let storage::Part { kind, input, duration_ms, failure_data, report, items, subject } = part;
    let (report, items) = (to_report(report)?.map(|of| *of), items.into_iter().map(decode_item).collect());
    Ok(Box::new(Part { kind, input, duration_ms, failure_data, report, items, subject }))
}

fn encode_kind(kind: &WaitKind) -> storage::WaitKind {
    let kind = match kind {
        WaitKind::Timer => None,
        WaitKind::Signal(name) => Some(Kind::Signal(name.clone())),
        WaitKind::Question => Some(Kind::Question(Empty {})),
        WaitKind::Child(child) => Some(Kind::Child(session(*child))),
    };
    storage::WaitKind { kind }
}

fn decode_kind(kind: Option<storage::WaitKind>) -> Result<WaitKind, Error> {
    Ok(match kind.ok_or_else(|| missing("the kind of a wait"))?.kind {
        None => WaitKind::Timer,
        Some(Kind::Signal(name)) => WaitKind::Signal(name),
        Some(Kind::Question(_)) => WaitKind::Question,
        Some(Kind::Child(child)) => WaitKind::Child(to_session(&child)?),
    })
}

pub(super) fn encode_new(wait: &NewWait) -> storage::NewWait {
    let NewWait { name, kind, for_ms, title, value, role } = wait.clone();
    storage::NewWait { name, kind: Some(encode_kind(&kind)), for_ms, title, value, role }
}

pub(super) fn decode_new(wait: storage::NewWait) -> Result<NewWait, Error> {
    let storage::NewWait { name, kind, for_ms, title, value, role } = wait;
    Ok(NewWait { name, kind: decode_kind(kind)?, for_ms, title, value, role })
}

pub(super) fn encode_opening(opening: &Opening) -> Box<storage::Opening> {
    let child = opening.child.as_ref().map(|child| *tree::encode_child(child));
    Box::new(storage::Opening { wait: Some(encode_new(&opening.wait)), child })
}

pub(super) fn decode_opening(opening: storage::Opening) -> Result<Box<Opening>, Error> {
    let wait = decode_new(opening.wait.ok_or_else(|| missing("a wait"))?)?;
    let child = opening.child.map(tree::decode_child).transpose()?;
    Ok(Box::new(Opening { wait, child: child.map(|child| *child) }))
}

pub(super) fn encode_open(wait: &OpenWait) -> storage::OpenWait {
    storage::OpenWait {
        name: wait.name.clone(),
        kind: Some(encode_kind(&wait.kind)),
        opened: wait.opened.0,
        since: wait.since.0,
        until: wait.until.map(|at| at.0),
        answered: wait.answered.map(|seq| seq.0),
        rejoins: wait.rejoins,
    }
}

pub(super) fn decode_open(wait: &storage::OpenWait) -> Result<OpenWait, Error> {
    Ok(OpenWait {
        name: wait.name.clone(),
        kind: decode_kind(wait.kind.clone())?,
        opened: Seq(wait.opened),
        since: Timestamp(wait.since),
        until: wait.until.map(Timestamp),
        answered: wait.answered.map(Seq),
        rejoins: wait.rejoins,
    })
}
