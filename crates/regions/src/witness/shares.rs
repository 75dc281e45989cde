//! Divides the limits of tenants and queues among the regions, by the rules of [`geo::Escrow`].
//!
//! Shares are leases, and only in the leader's memory. It stores what regions use, at most once per [`STORE_INTERVAL`].

use std::{
    collections::{HashMap, hash_map::Entry},
    time::Duration,
};

use geo::Escrow;
use ids::RegionId;
use machine::{Command, Feature, Read as _, RegionUse};
use parking_lot::Mutex;
use proto::peer::{SharesAnswer, SharesQuestion};
use shares::{Resource, wire};
use tonic::Status;

use super::leader::Leader;

const STORE_INTERVAL: Duration = Duration::from_secs(2);
/// Number of resources in one command.
const STORED_PER_COMMAND: usize = 512;

/// The escrows of a node that leads the witness.
#[derive(Default)]
pub(super) struct Shares(Mutex<Term>);

#[derive(Default)]
struct Term {
    number: u64,
    escrows: HashMap<Resource, Escrow>,
    next_store: Duration,
}

impl Shares {
    pub(super) async fn answer(
        &self,
        leader: &Leader,
        question: SharesQuestion,
    ) -> Result<SharesAnswer, Status> {
        // Before the confirmation, so that a deposed leader ends no lease that its successor has renewed.
        let now = leader.clock.boot();
        leader.confirm().await?;
        if !leader.group.latest().shard().has(Feature::World) {
            return Err(Status::unimplemented("the witness grants shares once its upgrade is finalized"));
        }
        let mut term = self.0.lock();
        if term.number > leader.term {
            return Err(Status::unavailable("the witness has elected a leader since"));
        }
        if term.number < leader.term {
            *term = Term { number: leader.term, ..Term::default() };
        }
        let answer = term.answer(leader, now, question);
        if now >= term.next_store {
            term.next_store = now + STORE_INTERVAL;
            term.store(leader, now);
        }
        answer
    }
}

impl Term {
    fn answer(
        &mut self,
        leader: &Leader,
        now: Duration,
        question: SharesQuestion,
    ) -> Result<SharesAnswer, Status> {
        let SharesQuestion { region, holder, round, regions, reports } = question;
        let region = to_region(region)?;
        let regions = regions.into_iter().map(to_region).collect::<Result<Vec<_>, _>>()?;
        // A region that was lost with the former leader has used more than is stored, and its standby will say so.
        let is_new = now < leader.since + Escrow::PATIENCE;
        let expected: Vec<_> = regions.iter().copied().filter(|id| is_new || leader.may_act(*id)).collect();
        let mut grants = Vec::with_capacity(reports.len());
        for report in reports {
            let (resource, report) = wire::to_report(report)
                .ok_or_else(|| Status::invalid_argument("a report is about a resource of a later release"))?;
            let outlasts_regions = resource.is_spend();
            let escrow = self.escrow(leader, resource)?;
            escrow.retain(|id| outlasts_regions || regions.contains(&id) || leader.may_act(id));
            let grant = escrow.report(now, (region, holder, round), report, &expected);
            grants.push(wire::grant(
                grant.ok_or_else(|| Status::aborted("the node has reported again since"))?,
            ));
        }
        let asked = self.escrows.iter().filter(|(_, escrow)| escrow.asks(now, region));
        Ok(SharesAnswer { grants, asked: asked.map(|(resource, _)| wire::resource(resource)).collect() })
    }

    fn escrow(&mut self, leader: &Leader, resource: Resource) -> Result<&mut Escrow, Status> {
        match self.escrows.entry(resource) {
            Entry::Occupied(known) => Ok(known.into_mut()),
            Entry::Vacant(new) => {
                let view = leader.group.latest();
                let stored =
                    new.key().stored_as().map(|(month, name)| RegionUse::read(&view, month, name).regions);
                view.check().map_err(|error| Status::unavailable(error.to_string()))?;
                Ok(new.insert(Escrow::new(leader.since, stored.as_deref())))
            }
        }
    }

    /// Stores the use that has changed, and forgets the escrows that have nothing else.
    fn store(&mut self, leader: &Leader, now: Duration) {
        let mut changed = Vec::new();
        self.escrows.retain(|resource, escrow| {
            escrow.expire(now);
            let stored = resource
                .stored_as()
                .map(|(month, name)| RegionUse::read(&leader.group.latest(), month, name));
            let (regions, before) = (escrow.used(), changed.len());
            changed.extend(stored.filter(|of| of.regions != regions).map(|of| RegionUse { regions, ..of }));
            changed.len() > before || !escrow.is_idle()
        });
        for uses in changed.chunks(STORED_PER_COMMAND) {
            // The call queues it. If it fails, the rows still differ the next time.
            drop(leader.group.propose_here(Command::RecordRegionUse(uses.to_vec())));
        }
    }
}

fn to_region(number: u32) -> Result<RegionId, Status> {
    let number = u16::try_from(number)
        .map_err(|_| Status::invalid_argument(format!("no region has the number {number}")));
    number.map(RegionId)
}
