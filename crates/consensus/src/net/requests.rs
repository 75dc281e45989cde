//! Handles the requests that arrive on a [lane](super::lane).

use std::{io, sync::Arc};

use bytes::Bytes;
use ids::NodeId;
use proto::peer::{self, Request, Response, problem::Kind, request, response};

use super::{
    Service,
    links::{problem, propose_problem},
    wire,
};
use crate::{
    ChangeError, Group, ScrubReport,
    group::{
        consistency,
        members::{self, Change},
        place::Rearrangement,
    },
    node::quorum,
    raft::records,
};

pub(super) const DAMAGED: &str = "the replica on this node is damaged";

impl Service {
    pub(super) async fn handle(self: Arc<Self>, from: NodeId, request: Request) -> Response {
        let id = request.id;
        let body = match (self.group(request.shard), request.body) {
            (_, Some(request::Body::Greet(_))) => response::Body::Greeted(peer::Greeted {
                draining: self.must_not_lead(),
                wall_micros: self.clock.machine_wall().0,
                member: self.may_be_member(from),
                machine_version: machine::MACHINE_VERSION,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                led: quorum::led(&self.groups.read()),
            }),
            (_, Some(request::Body::Ask(payload))) => {
                let handler = self.request_handler.read().clone();
                match handler {
                    Some(handler) => response::Body::Answer(handler(payload).await),
                    None => problem(Kind::Stopping, "the node is starting"),
                }
            }
            (_, Some(request::Body::Report(request))) => {
                response::Body::Report(self.own_report(from, &request).await)
            }
            (_, Some(request::Body::Rearranged(_))) => {
                self.reports.hurry.send_replace(());
                response::Body::Done(peer::Empty {})
            }
            (_, Some(request::Body::Scrub(_))) => {
                let shards = self.groups.read().hosted().map(Group::shard).collect();
                let reports = consistency::scrub(&self.state, shards).await;
                let shard = |report: ScrubReport| peer::scrubbed::Shard {
                    shard: u32::from(report.shard.0),
                    rows: report.rows,
                    problem: report.problem.unwrap_or_default(),
                };
                response::Body::Scrubbed(peer::Scrubbed { shards: reports.into_iter().map(shard).collect() })
            }
            (None, _) => {
                problem(Kind::NoSuchShard, format!("shard {} is not running on this node", request.shard))
            }
            (_, None) => problem(Kind::Refused, "the request is unknown to this release"),
            (Some(group), Some(body)) if group.abstains_from(&body) => problem(Kind::NotLeader, DAMAGED),
            (Some(group), Some(body)) => {
                let response = self.handle_for_shard(group, body).await;
                response.unwrap_or_else(|error| problem(Kind::Refused, error.to_string()))
            }
        };
        Response { id, body: Some(body) }
    }

    async fn handle_for_shard(&self, group: Group, body: request::Body) -> io::Result<response::Body> {
        let stopped = || problem(Kind::Stopping, "the shard has stopped");
        Ok(match body {
            request::Body::Heartbeat(heartbeat) => {
                let request = wire::to_heartbeat(heartbeat)?;
                group.heard_from(request.vote);
                group.record_leader(request.vote);
                let leader = request.vote;
                match group.raft().append_entries(request).await {
                    Ok(response) => {
                        let silence = group.silence_of_others(leader);
                        response::Body::Heartbeat(wire::heartbeat_response(&response, silence))
                    }
                    Err(_) => stopped(),
                }
            }
            request::Body::Vote(ballot) => {
                match group.raft().vote(wire::to_ballot(ballot, group.vote())?).await {
                    Ok(response) => response::Body::Voted(wire::voted(&response)),
                    Err(_) => stopped(),
                }
            }
            request::Body::PreVote(ballot) => {
                match group.pre_vote(wire::to_ballot(ballot, group.vote())?).await {
                    Ok(response) => response::Body::Voted(wire::voted(&response)),
                    Err(_) => stopped(),
                }
            }
            request::Body::Transfer(_) if self.must_not_lead() => {
                response::Body::Transferred("the node is stopping, cannot write, or is still joining".into())
            }
            request::Body::Transfer(transfer) => {
                match group.raft().handle_transfer_leader(wire::to_transfer(transfer)?).await {
                    Ok(Ok(())) => response::Body::Transferred(String::new()),
                    Ok(Err(refusal)) => response::Body::Transferred(refusal.to_string()),
                    Err(_) => stopped(),
                }
            }
            request::Body::Propose(command) => propose(self, &group, &command, false).await?,
            request::Body::ProposeRemotely(command) => {
                Box::pin(propose(self, &group, &command, true)).await?
            }
            request::Body::ReadIndex(_) => match group.read_index().await {
                Ok(index) => {
                    group.commits().expedite(index);
                    response::Body::ReadIndex(index)
                }
                Err(error) => propose_problem(&error.into()),
            },
            request::Body::Change(change) => match Change::from_message(change) {
                Some(change) => changed(members::change_here(&group, change).await),
                None => problem(Kind::Refused, "the membership change is unknown to this release"),
            },
            request::Body::HandOver(to) => {
                group.transfer_leadership_here((to != 0).then_some(NodeId(to))).await;
                response::Body::HandedOver(peer::Empty {})
            }
            request::Body::HoldCalls(_) => response::Body::HasCalls(group.lease_hold()),
            request::Body::CatchUp(_) => match group.linearize().await {
                Ok(()) => response::Body::CaughtUp(peer::Empty {}),
                Err(error) => propose_problem(&error.into()),
            },
            request::Body::DigestBefore(index) => {
                if !group.wait_until_applied(index).await {
                    return Ok(problem(Kind::Refused, "this replica has stopped"));
                }
                let recorded = group.digest_before(index).await;
                let digest =
                    recorded.map(|recorded| recorded.digest.0.to_be_bytes().to_vec()).unwrap_or_default();
                response::Body::Digest(digest.into())
            }
            request::Body::Compare(_) => match group.compare_here().await {
                Some(check) => response::Body::Compared(check.message()),
                None => problem(Kind::NotLeader, "the replicas cannot be compared now"),
            },
            request::Body::Recall(_) => group.recall().await.map_or_else(stopped, response::Body::Recalled),
            body => Box::pin(handle_for_placement(&group, body)).await?,
        })
    }
}

fn changed(result: Result<(), ChangeError>) -> response::Body {
    match result {
        Ok(()) => response::Body::Changed(peer::Empty {}),
        Err(error) => problem(Kind::Refused, error.to_string()),
    }
}

/// Proposes the command of another node. One without a replica also needs the position of this one.
async fn propose(
    service: &Service,
    group: &Group,
    command: &Bytes,
    needs_position: bool,
) -> io::Result<response::Body> {
    let command = record::decode_command(command).map_err(records::invalid)?;
    let gate = service.command_gate.read().clone();
    let _admitted = match gate.map(|gate| gate(group, &command)).transpose() {
        Ok(admitted) => admitted,
        Err(error) => return Ok(propose_problem(&error)),
    };
    // The chunks of all nodes share the leader's window.
    let is_chunk = matches!(command, machine::Command::PutChunk(_));
    let _turn = if is_chunk && group.leads() { group.chunk_turn().await.ok() } else { None };
    let (outcome, index) = match group.propose_here(command).await {
        Ok(proposed) => proposed,
        Err(error) => return Ok(propose_problem(&error)),
    };
    let position = if needs_position {
        Some(group.position().ok_or_else(|| io::Error::other("the replica cannot be read"))?)
    } else {
        group.commits().expedite(index);
        None
    };
    Ok(response::Body::Proposed(peer::Proposed {
        outcome: record::encode_outcome(&outcome),
        index,
        position,
    }))
}

/// Handles the requests of nodes without a replica, and those of the planner.
async fn handle_for_placement(group: &Group, body: request::Body) -> io::Result<response::Body> {
    let response = match body {
        request::Body::LinearizeRemotely(_) => {
            let is_current = group.leads() && group.linearize().await.is_ok();
            group.position().filter(|_| is_current).map(response::Body::Position)
        }
        request::Body::ReadRows(read) => group.serve_rows(read).await.map(response::Body::Rows),
        request::Body::CloseView(view) => {
            group.close_view(view);
            Some(response::Body::Done(peer::Empty {}))
        }
        request::Body::AwaitSession(wait) => group.serve_wait(wait).await.map(response::Body::Awaited),
        request::Body::Rearrange(change) => {
            let change =
                Rearrangement::from_message(change).ok_or_else(|| records::invalid("unknown change"))?;
            Some(changed(group.rearrange_here(change).await))
        }
        _ => Some(problem(Kind::Refused, "not a request for a shard")),
    };
    Ok(response.unwrap_or_else(|| problem(Kind::NotLeader, "this node cannot serve the shard now")))
}
