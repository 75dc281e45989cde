//! The rows of steps and of their scopes.

use ids::{Attempt, Dispatch, ScopeId, Seq, Timestamp};
use machine::{OutputRef, ScopeKind, ScopeRow, StepDetail, StepRow, StepStatus};

use super::{
    common::{session, step, to_session, to_step_option, to_u16, to_unclean_end, unclean_end},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, output_ref, step_detail},
};

pub(super) fn encode_scope(row: &ScopeRow) -> storage::ScopeRow {
    let (kind, number, turn) = match row.kind {
        ScopeKind::Root => (0, 0, 0),
        ScopeKind::Case => (1, 0, 0),
        ScopeKind::Branch(number) => (2, number.into(), 0),
        ScopeKind::Item(number) => (3, number, 0),
        ScopeKind::Iteration(number) => (4, number, 0),
        ScopeKind::Recovery(number) => (5, number, 0),
        ScopeKind::Call { turn, place } => (6, place.into(), turn.into()),
    };
    storage::ScopeRow {
        parent: row.parent.map(step),
        block: row.block.into(),
        kind,
        number,
        open: row.open.into(),
        failed: row.failed.map(|seq| seq.0),
        turn,
    }
}

pub(super) fn decode_scope(row: &storage::ScopeRow) -> Result<ScopeRow, Error> {
    Ok(ScopeRow {
        parent: to_step_option(row.parent)?,
        block: to_u16(row.block)?,
        kind: match row.kind {
            0 => ScopeKind::Root,
            1 => ScopeKind::Case,
            2 => ScopeKind::Branch(to_u16(row.number)?),
            3 => ScopeKind::Item(row.number),
            4 => ScopeKind::Iteration(row.number),
            5 => ScopeKind::Recovery(row.number),
            6 => ScopeKind::Call { turn: to_u16(row.turn)?, place: to_u16(row.number)? },
            _ => return Err(missing("a scope's kind")),
        },
        open: to_u16(row.open)?,
        failed: row.failed.map(Seq),
    })
}

pub(super) fn encode_step(row: &StepRow) -> storage::StepRow {
    storage::StepRow {
        status: match row.status {
            StepStatus::Blocked => 0,
            StepStatus::Ready => 1,
            StepStatus::Backoff => 2,
            StepStatus::Waiting => 3,
            StepStatus::Running => 4,
            StepStatus::Completed => 5,
            StepStatus::Skipped => 6,
            StepStatus::Failed => 7,
            StepStatus::Canceled => 8,
        },
        attempt: row.attempt.0,
        dispatch: row.dispatch.0,
        ready_at: row.ready_at.0,
        started_at: row.started_at.map(|at| at.0),
        ended_at: row.ended_at.map(|at| at.0),
        remaining: row.remaining.into(),
        output: encode_output(row.output),
        failed: row.failed.map(|seq| seq.0),
        timer: row.timer.map(|at| at.0),
        detail: encode_detail(row.detail),
        suspicions: row.suspicions.iter().copied().map(unclean_end).collect(),
        waits: row.waits.iter().map(super::waits::encode_open).collect(),
        interrupted: encode_detail(row.interrupted),
        renewals: row.renewals,
        recovering_since: row.recovering_since,
    }
}

fn encode_output(output: OutputRef) -> Option<storage::OutputRef> {
    let kind = match output {
        OutputRef::None => return None,
        OutputRef::Event(seq) => output_ref::Kind::Event(seq.0),
        OutputRef::Scope(scope) => output_ref::Kind::Scope(scope.0),
        OutputRef::Branches { first } => output_ref::Kind::BranchesFirst(first.0),
        OutputRef::Items { first, count } => {
            output_ref::Kind::Items(output_ref::Range { first: first.0, count })
        }
    };
    Some(storage::OutputRef { kind: Some(kind) })
}

fn encode_detail(detail: StepDetail) -> Option<storage::StepDetail> {
    let kind = match detail {
        StepDetail::None => return None,
        StepDetail::Scopes { first, count, started, open, failed } => {
            step_detail::Kind::Scopes(step_detail::Scopes { first: first.0, count, started, open, failed })
        }
        StepDetail::Iteration { iteration, scope, previous } => {
            step_detail::Kind::Iteration(step_detail::Nth {
                number: iteration,
                scope: scope.0,
                previous: previous.map(|scope| scope.0),
            })
        }
        StepDetail::Recovery { recovery, scope } => {
            step_detail::Kind::Recovery(step_detail::Nth { number: recovery, scope: scope.0, previous: None })
        }
        StepDetail::Turn { turn, answered, first, count, started, open } => {
            step_detail::Kind::Turn(step_detail::Turn {
                turn: turn.into(),
                answered: answered.0,
                first: first.0,
                count: count.into(),
                started: started.into(),
                open: open.into(),
            })
        }
        StepDetail::Child { child } => step_detail::Kind::Child(session(child)),
        StepDetail::Approved { last } => step_detail::Kind::Approved(last.0),
        StepDetail::Saved { results, bytes, last } => {
            step_detail::Kind::Saved(step_detail::Saved { results, bytes, last: last.0 })
        }
    };
    Some(storage::StepDetail { kind: Some(kind) })
}

pub(super) fn decode_step(row: &storage::StepRow) -> Result<StepRow, Error> {
    Ok(StepRow {
        status: match row.status {
            0 => StepStatus::Blocked,
            1 => StepStatus::Ready,
            2 => StepStatus::Backoff,
            3 => StepStatus::Waiting,
            4 => StepStatus::Running,
            5 => StepStatus::Completed,
            6 => StepStatus::Skipped,
            7 => StepStatus::Failed,
            8 => StepStatus::Canceled,
            _ => return Err(missing("a step's status")),
        },
        attempt: Attempt(row.attempt),
        dispatch: Dispatch(row.dispatch),
        ready_at: Timestamp(row.ready_at),
        started_at: row.started_at.map(Timestamp),
        ended_at: row.ended_at.map(Timestamp),
        remaining: to_u16(row.remaining)?,
        output: match row.output.as_ref().and_then(|output| output.kind.as_ref()) {
            None => OutputRef::None,
            Some(output_ref::Kind::Event(seq)) => OutputRef::Event(Seq(*seq)),
            Some(output_ref::Kind::Scope(scope)) => OutputRef::Scope(ScopeId(*scope)),
            Some(output_ref::Kind::BranchesFirst(first)) => OutputRef::Branches { first: ScopeId(*first) },
            Some(output_ref::Kind::Items(range)) => {
                OutputRef::Items { first: ScopeId(range.first), count: range.count }
            }
        },
        failed: row.failed.map(Seq),
        timer: row.timer.map(Timestamp),
        detail: decode_detail(row.detail.as_ref())?,
        interrupted: decode_detail(row.interrupted.as_ref())?,
        renewals: row.renewals,
        recovering_since: row.recovering_since,
        suspicions: row.suspicions.iter().copied().map(to_unclean_end).collect(),
        waits: row.waits.iter().map(super::waits::decode_open).collect::<Result<_, _>>()?,
    })
}

fn decode_detail(detail: Option<&storage::StepDetail>) -> Result<StepDetail, Error> {
    Ok(match detail.and_then(|detail| detail.kind.as_ref()) {
        None => StepDetail::None,
        Some(step_detail::Kind::Scopes(scopes)) => StepDetail::Scopes {
            first: ScopeId(scopes.first),
            count: scopes.count,
            started: scopes.started,
            open: scopes.open,
            failed: scopes.failed,
        },
        Some(step_detail::Kind::Iteration(nth)) => StepDetail::Iteration {
            iteration: nth.number,
            scope: ScopeId(nth.scope),
            previous: nth.previous.map(ScopeId),
        },
        Some(step_detail::Kind::Recovery(nth)) => {
            StepDetail::Recovery { recovery: nth.number, scope: ScopeId(nth.scope) }
        }
        Some(step_detail::Kind::Turn(of)) => StepDetail::Turn {
            turn: to_u16(of.turn)?,
            answered: Seq(of.answered),
            first: ScopeId(of.first),
            count: to_u16(of.count)?,
            started: to_u16(of.started)?,
            open: to_u16(of.open)?,
        },
        Some(step_detail::Kind::Child(child)) => StepDetail::Child { child: to_session(child)? },
        Some(step_detail::Kind::Approved(last)) => StepDetail::Approved { last: Seq(*last) },
        Some(step_detail::Kind::Saved(of)) => {
            StepDetail::Saved { results: of.results, bytes: of.bytes, last: Seq(of.last) }
        }
    })
}
