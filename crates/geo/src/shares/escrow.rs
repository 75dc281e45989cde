//! What the leader of the witness remembers about one limited resource, and what it grants.

use std::{collections::BTreeMap, time::Duration};

use ids::RegionId;

use super::{
    Grant, Report, SHARE_TERMS,
    division::{Bid, divide},
};

/// Time after a report by which its lease has ended on any clock.
const LEASE: Duration = SHARE_TERMS.length.saturating_add(SHARE_TERMS.margin);
/// For how long a region keeps a share that others wait for. Moving it leaves it unused for some round trips.
const TURN: Duration = Duration::from_secs(2);

/// The shares of one resource. All times are readings of the leader's boot clock.
#[derive(Debug, Clone)]
pub struct Escrow {
    regions: BTreeMap<RegionId, Region>,
    /// Whether the use of a region outlasts its nodes, as spend does and running tasks do not.
    is_lasting: bool,
    /// When the leases of former leaders have ended.
    opens_at: Duration,
    /// Since when a share is wanted although a region has not reported.
    blind_since: Option<Duration>,
}

#[derive(Debug, Clone, Default)]
struct Region {
    used: u64,
    holders: BTreeMap<u64, Holder>,
    /// Whether its last grant was less than it needed, and since when that has been so or not so.
    is_waiting: bool,
    since: Duration,
}

#[derive(Debug, Clone)]
struct Holder {
    round: u64,
    heard: Duration,
    report: Report,
    /// The largest share on which it may act.
    share: u64,
}

impl Escrow {
    /// For how long the witness waits for a region to say what it uses. This covers a takeover.
    pub const PATIENCE: Duration = Duration::from_secs(15);

    /// Starts at a leader that has led since some time. `stored` is the use that its predecessors have recorded, or
    /// `None` if use ends with the nodes that report it.
    #[must_use]
    pub fn new(leader_since: Duration, stored: Option<&[(RegionId, u64)]>) -> Self {
        let region = |&(id, used): &(RegionId, u64)| (id, Region { used, ..Region::default() });
        Self {
            regions: stored.into_iter().flatten().map(region).collect(),
            is_lasting: stored.is_some(),
            opens_at: leader_since + LEASE,
            blind_since: None,
        }
    }

    /// Answers a report, unless its holder has sent a later one. `expected` are the regions that may be using the
    /// resource now.
    ///
    /// The caller must have read `now` after the report arrived, and then have confirmed that it still leads.
    pub fn report(
        &mut self,
        now: Duration,
        (id, holder, round): (RegionId, u64, u64),
        report: Report,
        expected: &[RegionId],
    ) -> Option<Grant> {
        self.regions.entry(id).or_default().record(now, (holder, round), report)?;
        self.expire(now);
        let is_complete = self.is_complete(now, expected);
        let is_renewal = now < self.opens_at || !is_complete;
        let share = if is_renewal { report.held } else { self.share(now, id, report.limit) };
        let others = || self.regions.iter().filter(|(other, _)| **other != id).map(|(_, region)| region);
        let elsewhere = sum(others().map(Region::shown));
        let is_recall = share < report.held && others().any(|region| region.is_waiting);
        self.regions.get_mut(&id)?.grant(now, holder, share);
        Some(Grant { share, elsewhere, is_complete, is_renewal, is_recall })
    }

    /// Whether a region should report, because the resource is in demand and its last report is getting old.
    #[must_use]
    pub fn asks(&self, now: Duration, id: RegionId) -> bool {
        let mut holders = self.regions.get(&id).into_iter().flat_map(|region| region.holders.values());
        !holders.any(|holder| now < holder.heard + LEASE / 2) && self.is_active(now)
    }

    /// Forgets the holders that no longer count.
    pub fn expire(&mut self, now: Duration) {
        for region in self.regions.values_mut() {
            let latest = region.holders.values().map(|holder| holder.heard).max().unwrap_or_default();
            // A silent node may have used its share. That counts until a later report of its region includes it.
            region.holders.retain(|_, holder| {
                let may_have_used = holder.share > 0 || holder.report.claimed > 0;
                holder.is_live(now)
                    || may_have_used && holder.is_live(latest) && now < holder.heard + Self::PATIENCE
            });
            if region.holders.is_empty() {
                region.is_waiting = false;
                region.used = if self.is_lasting { region.used } else { 0 };
            }
        }
    }

    /// Forgets what silent regions use, except those that `stays` accepts.
    pub fn retain(&mut self, stays: impl Fn(RegionId) -> bool) {
        self.regions.retain(|id, region| !region.holders.is_empty() || stays(*id));
    }

    /// Whether it has nothing beyond [`Escrow::used`].
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.regions.values().all(|region| region.holders.is_empty())
    }

    /// What a later leader has to know.
    #[must_use]
    pub fn used(&self) -> Vec<(RegionId, u64)> {
        let all = self.regions.iter().map(|(id, region)| (*id, region.used));
        all.filter(|(_, used)| self.is_lasting && *used > 0).collect()
    }

    fn is_active(&self, now: Duration) -> bool {
        self.regions.values().any(|region| region.is_active(now))
    }

    /// Whether all regions have reported, or have had their time.
    fn is_complete(&mut self, now: Duration, expected: &[RegionId]) -> bool {
        if expected.iter().all(|id| self.regions.get(id).is_some_and(|region| !region.holders.is_empty())) {
            self.blind_since = None;
            return true;
        }
        if self.is_active(now) {
            self.blind_since.get_or_insert(now);
        }
        self.blind_since.is_some_and(|since| now >= since + Self::PATIENCE)
    }

    /// What is due to a region, as far as the others have given it up.
    fn share(&self, now: Duration, id: RegionId, limit: u64) -> u64 {
        let mut regions: Vec<_> = self.regions.iter().collect();
        regions.sort_by_key(|(_, region)| region.rank(now));
        let bids: Vec<Bid> = regions.iter().map(|(_, region)| region.bid(now)).collect();
        let parts = divide(limit.saturating_sub(sum(regions.iter().map(|(_, of)| of.fixed(now)))), &bids);
        let own = regions.iter().zip(parts).find(|((other, of), _)| **other == id && of.is_active(now));
        let due = own.map_or(0, |((_, region), part)| region.fixed(now).saturating_add(part));
        let others = regions.iter().filter(|(other, _)| **other != id);
        due.min(limit.saturating_sub(sum(others.map(|(_, region)| region.exposure(|_| true)))))
    }
}

impl Holder {
    fn is_live(&self, now: Duration) -> bool {
        now < self.heard + LEASE
    }
}

impl Region {
    fn record(&mut self, now: Duration, (holder, round): (u64, u64), report: Report) -> Option<()> {
        let (share, heard) = match self.holders.get(&holder) {
            Some(before) if before.round > round => return None,
            // Either answer to a repeated report may be the one that arrives.
            Some(before) if before.round == round => (before.share, before.heard.max(now)),
            _ => (report.held, now),
        };
        self.holders.insert(holder, Holder { round, heard, report, share });
        // A replica that lags shows less than was admitted.
        self.used = self.live(now).map(|report| report.used).max().unwrap_or(self.used);
        Some(())
    }

    fn grant(&mut self, now: Duration, holder: u64, share: u64) {
        if let Some(holder) = self.holders.get_mut(&holder) {
            holder.share = holder.share.max(share);
        }
        let need = self.need(now);
        let is_waiting = need > 0 && share < self.used.saturating_add(need);
        if is_waiting != self.is_waiting {
            (self.is_waiting, self.since) = (is_waiting, now);
        }
    }

    fn live(&self, now: Duration) -> impl Iterator<Item = &Report> {
        self.holders.values().filter(move |holder| holder.is_live(now)).map(|holder| &holder.report)
    }

    fn is_active(&self, now: Duration) -> bool {
        self.live(now).any(|report| report.is_active)
    }

    fn capacity(&self, now: Duration) -> u64 {
        sum(self.live(now).map(|report| report.capacity))
    }

    fn need(&self, now: Duration) -> u64 {
        self.live(now).map(|report| report.need).max().unwrap_or(0).min(self.capacity(now))
    }

    /// Its use, as other regions show it.
    fn shown(&self) -> u64 {
        self.used.saturating_add(sum(self.holders.values().map(|holder| holder.report.own)))
    }

    /// The most that it may be using, by the reports and shares of some of its holders.
    fn exposure(&self, counts: impl Fn(&Holder) -> bool) -> u64 {
        let holders = || self.holders.values().filter(|holder| counts(holder));
        let claimed = self.used.saturating_add(sum(holders().map(|holder| holder.report.claimed)));
        holders().map(|holder| holder.share).fold(claimed, u64::max)
    }

    /// What cannot be recalled from it.
    fn fixed(&self, now: Duration) -> u64 {
        self.exposure(|holder| !holder.is_live(now))
    }

    fn bid(&self, now: Duration) -> Bid {
        let covered = self.fixed(now) - self.used;
        let demand = sum(self.live(now).map(|report| report.demand)).min(self.capacity(now));
        Bid {
            need: self.need(now).saturating_sub(covered),
            demand: demand.saturating_sub(covered),
            is_active: self.is_active(now),
        }
    }

    /// The order of regions if there is not enough for all: those whose turn it is, those that have waited longest, and
    /// those that were served last.
    fn rank(&self, now: Duration) -> (u8, Duration) {
        let age = now.saturating_sub(self.since);
        if self.is_waiting { (1, self.since) } else { (if age < TURN { 0 } else { 2 }, age) }
    }
}

fn sum(amounts: impl Iterator<Item = u64>) -> u64 {
    amounts.fold(0, u64::saturating_add)
}
