//! Outcomes.

use ids::{Dispatch, Position, Seq};
use machine::{Outcome, Refusal};

use super::{
    common::{digest, session, to_digest, to_session},
    missing,
    tree::{decode_reason, encode_reason},
};
use proto::{
    envelope::Error,
    storage::{self, Empty, outcome::Kind, refusal},
};

pub(super) fn encode(outcome: &Outcome) -> storage::Outcome {
    let kind = match outcome {
        Outcome::Done => Kind::Done(Empty {}),
        Outcome::Started { session: id, created } => {
            Kind::Started(storage::Started { session: session(*id), created: *created })
        }
        Outcome::Fired { more } => Kind::Fired(*more),
        Outcome::Refused(refusal) => Kind::Refused(encode_refusal(refusal)),
    };
    storage::Outcome { kind: Some(kind) }
}

fn encode_refusal(refusal: &Refusal) -> storage::Refusal {
    use refusal::Kind;
    let kind = match refusal {
        Refusal::UnknownSession(id) => Kind::UnknownSession(session(*id)),
        Refusal::UnknownDefinition(hash) => Kind::UnknownDefinition(digest(*hash)),
        Refusal::InvalidDefinition => Kind::InvalidDefinition(Empty {}),
        Refusal::KeyReused(id) => Kind::KeyReused(session(*id)),
        Refusal::IdReused(id) => Kind::IdReused(session(*id)),
        Refusal::Stale { given, current } => {
            Kind::Stale(refusal::Fences { given: given.0, current: current.0 })
        }
        Refusal::WrongResolution => Kind::WrongResolution(Empty {}),
        Refusal::WrongPosition { given, expected } => {
            Kind::WrongPosition(refusal::Positions { given: given.0, expected: expected.0 })
        }
        Refusal::Ended(id) => Kind::Ended(session(*id)),
        Refusal::NotFailed(id) => Kind::NotFailed(session(*id)),
        Refusal::NotPaused(id) => Kind::NotPaused(session(*id)),
        Refusal::Exceeded(reason) => Kind::Exceeded(encode_reason(reason)),
        Refusal::HasParent(id) => Kind::HasParent(session(*id)),
        Refusal::NotEnded(id) => Kind::NotEnded(session(*id)),
        Refusal::NotAwaitingApproval { waiting } => Kind::NotAwaitingApproval(*waiting),
        Refusal::TooLarge { what, limit } => {
            Kind::TooLarge(refusal::Limit { what: what.clone(), limit: *limit })
        }
        Refusal::MissingChunk(hash) => Kind::MissingChunk(digest(*hash)),
        Refusal::NotCorrectable { step, reason } => {
            Kind::NotCorrectable(storage::NotCorrectable { step: step.clone(), reason: reason.clone() })
        }
        Refusal::ClaimedBy(region) => Kind::ClaimedBy(region.0.into()),
        Refusal::NameNotHeld => Kind::NameNotHeld(Empty {}),
        Refusal::NameInUse => Kind::NameInUse(Empty {}),
        Refusal::SignalsFull => Kind::SignalsFull(Empty {}),
        Refusal::Locked(id) => Kind::Locked(session(*id)),
        Refusal::OtherVersion { key, version } => {
            Kind::OtherVersion(refusal::Version { key: key.clone(), version: *version })
        }
        Refusal::NotReplayable(seq) => Kind::NotReplayable(seq.0),
    };
    storage::Refusal { kind: Some(kind) }
}

pub(super) fn decode(outcome: storage::Outcome) -> Result<Outcome, Error> {
    Ok(match outcome.kind.ok_or_else(|| missing("an outcome"))? {
        Kind::Done(_) => Outcome::Done,
        Kind::Started(started) => {
            Outcome::Started { session: to_session(&started.session)?, created: started.created }
        }
        Kind::Fired(more) => Outcome::Fired { more },
        Kind::Refused(refusal) => Outcome::Refused(decode_refusal(refusal)?),
    })
}

fn decode_refusal(refusal: storage::Refusal) -> Result<Refusal, Error> {
    use refusal::Kind;
    Ok(match refusal.kind.ok_or_else(|| missing("a refusal"))? {
        Kind::UnknownSession(id) => Refusal::UnknownSession(to_session(&id)?),
        Kind::UnknownDefinition(hash) => Refusal::UnknownDefinition(to_digest(&hash)?),
        Kind::InvalidDefinition(_) => Refusal::InvalidDefinition,
        Kind::KeyReused(id) => Refusal::KeyReused(to_session(&id)?),
        Kind::IdReused(id) => Refusal::IdReused(to_session(&id)?),
        Kind::Stale(fences) => {
            Refusal::Stale { given: Dispatch(fences.given), current: Dispatch(fences.current) }
        }
        Kind::WrongResolution(_) => Refusal::WrongResolution,
        Kind::WrongPosition(positions) => Refusal::WrongPosition {
            given: Position(positions.given),
            expected: Position(positions.expected),
        },
        Kind::Ended(id) => Refusal::Ended(to_session(&id)?),
        Kind::NotFailed(id) => Refusal::NotFailed(to_session(&id)?),
        Kind::NotPaused(id) => Refusal::NotPaused(to_session(&id)?),
        Kind::Exceeded(reason) => Refusal::Exceeded(Box::new(decode_reason(Some(reason))?)),
        Kind::HasParent(id) => Refusal::HasParent(to_session(&id)?),
        Kind::NotEnded(id) => Refusal::NotEnded(to_session(&id)?),
        Kind::NotAwaitingApproval(waiting) => Refusal::NotAwaitingApproval { waiting },
        Kind::TooLarge(limit) => Refusal::TooLarge { what: limit.what, limit: limit.limit },
        Kind::MissingChunk(hash) => Refusal::MissingChunk(to_digest(&hash)?),
        Kind::NotCorrectable(of) => Refusal::NotCorrectable { step: of.step, reason: of.reason },
        Kind::ClaimedBy(region) => Refusal::ClaimedBy(ids::RegionId(super::common::to_u16(region)?)),
        Kind::NameNotHeld(_) => Refusal::NameNotHeld,
        Kind::NameInUse(_) => Refusal::NameInUse,
        Kind::SignalsFull(_) => Refusal::SignalsFull,
        Kind::Locked(id) => Refusal::Locked(to_session(&id)?),
        Kind::OtherVersion(of) => Refusal::OtherVersion { key: of.key, version: of.version },
        Kind::NotReplayable(seq) => Refusal::NotReplayable(Seq(seq)),
    })
}

#[cfg(test)]
mod tests {
    use ids::{Digest, RegionId, SessionId, ShardId};

    use super::*;

    #[test]
    fn outcomes_survive_an_encoding_round_trip() {
        let id = SessionId::new(RegionId(1), ShardId(2), 3);
        let refusals = [
            Refusal::UnknownSession(id),
            Refusal::UnknownDefinition(Digest([7; 32])),
            Refusal::InvalidDefinition,
            Refusal::KeyReused(id),
            Refusal::IdReused(id),
            Refusal::Stale { given: Dispatch(1), current: Dispatch(0) },
            Refusal::WrongResolution,
            Refusal::WrongPosition { given: Position(9), expected: Position(8) },
            Refusal::Ended(id),
            Refusal::NotFailed(id),
            Refusal::NotEnded(id),
            Refusal::NotAwaitingApproval { waiting: 2 },
            Refusal::TooLarge { what: "input".into(), limit: 5 },
            Refusal::SignalsFull,
            Refusal::NotCorrectable { step: "a/b".into(), reason: "has completed".into() },
            Refusal::Locked(id),
            Refusal::NotReplayable(Seq(8)),
            Refusal::OtherVersion { key: "k".into(), version: 9 },
        ];
        let others =
            [Outcome::Done, Outcome::Started { session: id, created: true }, Outcome::Fired { more: true }];
        for outcome in refusals.map(Outcome::Refused).into_iter().chain(others) {
            assert_eq!(decode(encode(&outcome)).unwrap(), outcome);
        }
    }
}
