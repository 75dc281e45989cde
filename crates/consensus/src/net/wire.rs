//! Converts openraft's requests and responses to messages and back.

use std::io;

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use proto::peer;

use crate::raft::{
    Entry, Types, Vote,
    records::{invalid, log_id, open_entry, seal_entry, to_log_id, to_vote, vote},
};

pub(crate) fn append_request(request: AppendEntriesRequest<Types>) -> peer::AppendRequest {
    peer::AppendRequest {
        vote: Some(vote(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id),
        entries: request.entries.iter().map(seal_entry).collect(),
        committed: request.leader_commit.as_ref().map(log_id),
    }
}

pub(crate) fn to_append_request(message: peer::AppendRequest) -> io::Result<AppendEntriesRequest<Types>> {
    let prev_log_id = message.previous.map(to_log_id);
    let entries: Vec<Entry> = message.entries.iter().map(open_entry).collect::<io::Result<_>>()?;
    // openraft assumes that entries have no gaps: it would apply a log with one as if nothing were missing.
    for (entry, index) in entries.iter().zip(prev_log_id.map_or(0, |previous| previous.index() + 1)..) {
        if entry.log_id.index() != index {
            let problem = format!("expected entry {index}, got entry {}", entry.log_id.index());
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
    }
    Ok(AppendEntriesRequest {
        vote: required("vote", message.vote.map(to_vote))?,
        prev_log_id,
        entries,
        leader_commit: message.committed.map(to_log_id),
    })
}

pub(crate) fn heartbeat(request: &AppendEntriesRequest<Types>) -> peer::Heartbeat {
    peer::Heartbeat {
        vote: Some(vote(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id),
        committed: request.leader_commit.as_ref().map(log_id),
    }
}

pub(crate) fn to_heartbeat(message: peer::Heartbeat) -> io::Result<AppendEntriesRequest<Types>> {
    Ok(AppendEntriesRequest {
        vote: required("vote", message.vote.map(to_vote))?,
        prev_log_id: message.previous.map(to_log_id),
        entries: Vec::new(),
        leader_commit: message.committed.map(to_log_id),
    })
}

pub(crate) fn append_response(result: &AppendResult<Types>) -> peer::AppendResponse {
    use peer::append_response::Result as Message;
    let result = match result {
        Ok(last) => Message::Ok(peer::Flushed { last: last.as_ref().map(log_id) }),
        Err(AppendError::Conflict { log_id: at, hint: _ }) => Message::Conflict(log_id(at)),
        Err(AppendError::HigherVote(higher)) => Message::HigherVote(vote(higher)),
    };
    peer::AppendResponse { result: Some(result), other_leaders_silent_ms: 0 }
}

pub(crate) fn heartbeat_response(
    result: &AppendResult<Types>,
    silence_of_others: std::time::Duration,
) -> peer::AppendResponse {
    let other_leaders_silent_ms = u64::try_from(silence_of_others.as_millis()).unwrap_or_default();
    peer::AppendResponse { other_leaders_silent_ms, ..append_response(result) }
}

pub(crate) fn to_append_response(message: peer::AppendResponse) -> io::Result<AppendResult<Types>> {
    use peer::append_response::Result as Message;
    Ok(match required("result", message.result)? {
        Message::Ok(flushed) => Ok(flushed.last.map(to_log_id)),
        Message::Conflict(at) => Err(AppendError::Conflict { log_id: to_log_id(at), hint: None }),
        Message::HigherVote(higher) => Err(AppendError::HigherVote(to_vote(higher))),
    })
}

pub(crate) fn ballot(request: &VoteRequest<Types>) -> peer::Ballot {
    peer::Ballot {
        vote: Some(vote(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id),
        transfer: request.leadership_transfer_from.is_some(),
    }
}

/// `own_vote` is that of the voter. A ballot does not say which leader has handed over, so it ends the lease of any:
/// no read or write depends on a lease.
pub(crate) fn to_ballot(message: peer::Ballot, own_vote: Vote) -> io::Result<VoteRequest<Types>> {
    let mut request =
        VoteRequest::new(required("vote", message.vote.map(to_vote))?, message.last.map(to_log_id));
    request.leadership_transfer_from = message.transfer.then_some(own_vote);
    Ok(request)
}

pub(crate) fn voted(response: &VoteResponse<Types>) -> peer::Voted {
    peer::Voted {
        vote: Some(vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(log_id),
    }
}

pub(crate) fn to_voted(message: peer::Voted) -> io::Result<VoteResponse<Types>> {
    let vote = required("vote", message.vote.map(to_vote))?;
    Ok(VoteResponse::new(vote, message.last.map(to_log_id), message.granted))
}

pub(crate) fn transfer(request: &TransferLeaderRequest<Types>) -> peer::Transfer {
    peer::Transfer {
        from: Some(vote(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id),
    }
}

pub(crate) fn to_transfer(message: peer::Transfer) -> io::Result<TransferLeaderRequest<Types>> {
    let from = required("vote", message.from.map(to_vote))?;
    Ok(TransferLeaderRequest::new(from, message.to, message.last.map(to_log_id)))
}

pub(crate) fn required<T>(field: &str, value: Option<T>) -> io::Result<T> {
    value.ok_or_else(|| invalid(format!("{field} is missing, or unknown to this release")))
}

#[cfg(test)]
mod tests {
    use openraft::{EntryPayload, entry::RaftEntry as _, vote::leader_id_adv::LeaderId};
    use prost::Message as _;

    use super::*;
    use crate::raft::LogId;

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 7 }, index)
    }

    #[test]
    fn fuzz_damaged_requests_are_read_or_refused() {
        let entries = [4, 5].map(|index| seal_entry(&Entry::new(id(index), EntryPayload::Blank)));
        let request = peer::AppendRequest {
            vote: Some(vote(&openraft::vote::Vote::new(1, 7))),
            previous: Some(log_id(&id(3))),
            entries: entries.into(),
            committed: Some(log_id(&id(3))),
        };
        let bytes = request.encode_to_vec();
        bolero::check!().with_type::<Vec<(u8, u8)>>().for_each(|edits| {
            let mut bytes = bytes.clone();
            for (at, byte) in edits {
                let at = usize::from(*at) % bytes.len();
                bytes[at] = *byte;
            }
            let request = peer::AppendRequest::decode(&bytes[..]).map(to_append_request);
            if let Ok(Ok(request)) = request {
                let again = to_append_request(append_request(request.clone())).unwrap();
                assert_eq!(format!("{again:?}"), format!("{request:?}"));
            }
        });
    }

    #[test]
    fn only_the_ballot_of_a_hand_over_ends_the_lease_of_the_voter() {
        let (leader, candidate) = (Vote::new_committed(1, 7), Vote::new(2, 8));
        for transfer_from in [None, Some(leader)] {
            let sent =
                VoteRequest { leadership_transfer_from: transfer_from, ..VoteRequest::new(candidate, None) };
            assert_eq!(to_ballot(ballot(&sent), leader).unwrap(), sent);
        }
    }

    #[test]
    fn append_requests_with_a_gap_are_rejected() {
        let request = |previous: Option<u64>, indexes: &[u64]| {
            let entry = |index: &u64| seal_entry(&Entry::new(id(*index), EntryPayload::Blank));
            to_append_request(peer::AppendRequest {
                vote: Some(vote(&openraft::vote::Vote::new(1, 7))),
                previous: previous.map(|index| log_id(&id(index))),
                entries: indexes.iter().map(entry).collect(),
                committed: None,
            })
        };
        assert!(request(Some(4), &[5, 6, 7]).is_ok());
        assert!(request(None, &[0, 1]).is_ok());
        assert!(request(Some(4), &[]).is_ok());
        for (previous, indexes) in [(Some(4), &[6, 7][..]), (Some(4), &[5, 7]), (None, &[1])] {
            let error = request(previous, indexes).unwrap_err();
            assert!(error.to_string().contains("expected entry"), "{error}");
        }
    }
}
