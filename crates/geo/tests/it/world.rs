//! Two or three clusters with the same shard, and their witness: entries, confirmations, takeovers, cut links,
//! restarts and paused machines, in virtual time. Messages are lost, delayed and reordered.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use geo::{Claim, Lease, PeerClock, Span, Standbys, Terms, Witness};
use ids::{Epoch, Position};
use machine::{Lineage, OwnershipRow};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::mutant::Mutant;

const TERMS: Terms = Terms { length: Duration::from_secs(8), margin: Duration::from_secs(1) };
const STEP: Duration = Duration::from_millis(250);

/// An entry of the shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    epoch: u64,
    owner: usize,
    /// Something that no other entry has.
    value: u64,
}

/// A cluster, with one node.
struct Cluster {
    /// Its copy of the shard.
    log: Vec<Entry>,
    /// The consent of the witness, and the epoch for which it was given.
    lease: (u64, Lease),
    /// The epoch that it may begin.
    taken: Option<u64>,
    /// How far the others have confirmed its entries.
    confirmed: Vec<Lineage>,
    /// Until when it may acknowledge what no other cluster has.
    alone_until: Duration,
    /// What the witness last said of a time without such consent, and where the log ended then.
    quiet: Option<(u64, Lineage)>,
    /// Until when its machine is paused, and the time that its clock has lost in all pauses.
    paused_until: Duration,
    lost: Duration,
    /// The clocks of the others, and when it last asked for them.
    clocks: Vec<PeerClock>,
    compared: Vec<Duration>,
}

impl Cluster {
    fn last(&self) -> Entry {
        self.log[self.log.len() - 1]
    }

    fn lineage(&self) -> Lineage {
        let epoch = self.last().epoch;
        let before = self.log.iter().take_while(|entry| entry.epoch != epoch).count() as u64;
        let position = Position(self.log.len() as u64);
        Lineage { position, epoch: Epoch(epoch), begin: Position(before + 1), chain: 0 }
    }
}

/// What is still on its way.
enum Message {
    /// Consent to a cluster's probe.
    Granted { to: usize, epoch: u64, probe: u64, span: Span, is_alone: bool, quiet: Option<u64> },
    /// Where a copy ended, and the time of its cluster.
    Progress { to: usize, from: usize, copy: Lineage, clock: Duration },
}

pub(crate) struct World {
    now: Duration,
    clusters: Vec<Cluster>,
    witness: Witness,
    /// When any leader of the witness has last consented.
    consented_at: Duration,
    pub(crate) ownership: Option<OwnershipRow>,
    messages: Vec<(Duration, Message)>,
    /// Links that drop everything: from, to. The witness has the number after the last cluster.
    cuts: [[bool; 4]; 4],
    /// The last acknowledged entry of each epoch, and how many entries came before it.
    pub(crate) acknowledged: Vec<(usize, Entry)>,
    pub(crate) takeovers: u64,
    /// The higher, the fewer faults. It differs between seeds: some bugs need many at once, others need time.
    calm: usize,
    is_healed: bool,
    random: StdRng,
    mutant: Option<Mutant>,
}

fn id(cluster: usize) -> u128 {
    cluster as u128 + 1
}

impl World {
    pub(crate) fn new(seed: u64, count: usize, mutant: Option<Mutant>) -> Self {
        let now = Duration::from_secs(100);
        let cluster = |_| Cluster {
            log: vec![Entry { epoch: 1, owner: 0, value: 0 }],
            lease: (0, Lease::new(TERMS)),
            taken: None,
            confirmed: vec![Lineage::default(); count],
            alone_until: Duration::ZERO,
            quiet: None,
            paused_until: Duration::ZERO,
            lost: Duration::ZERO,
            clocks: vec![PeerClock::new(now, now); count],
            compared: vec![now; count],
        };
        let mut witness = Witness::new(now, now, TERMS, 0);
        let ownership =
            witness.decide(now, None, (id(0), Epoch(1)), Claim::Own(Standbys::AsBefore, Span::Full));
        Self {
            now,
            clusters: (0..count).map(cluster).collect(),
            witness,
            consented_at: now,
            ownership,
            messages: Vec::new(),
            cuts: Default::default(),
            acknowledged: Vec::new(),
            takeovers: 0,
            calm: 250 << (seed % 4),
            is_healed: false,
            random: StdRng::seed_from_u64(seed),
            mutant,
        }
    }

    fn clock(&self, this: usize) -> Duration {
        self.now - self.clusters[this].lost
    }

    fn is_paused(&self, this: usize) -> bool {
        self.now < self.clusters[this].paused_until
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cuts[from][to]
    }

    /// The clusters that answer the requests of one.
    fn others(&self, this: usize) -> Vec<usize> {
        let answers =
            |other: usize| self.reaches(this, other) && self.reaches(other, this) && !self.is_paused(other);
        (0..self.clusters.len()).filter(|other| *other != this && answers(*other)).collect()
    }

    pub(crate) fn acts(&self, this: usize) -> bool {
        let Cluster { lease: (epoch, lease), .. } = &self.clusters[this];
        let last = self.clusters[this].last();
        let is_of_epoch = *epoch == last.epoch || self.mutant == Some(Mutant::AnyEpoch);
        last.owner == this && is_of_epoch && lease.is_held(self.clock(this)) && !self.is_paused(this)
    }

    /// Whether a cluster answers, and begins calls.
    fn is_certain(&self, this: usize) -> bool {
        let is_ignored = self.mutant == Some(Mutant::AcknowledgeUncertain);
        self.acts(this) && (self.clock(this) < self.clusters[this].lease.1.certain_until() || is_ignored)
    }

    fn send(&mut self, message: Message) {
        let late = if self.random.random_bool(0.1) { 12_000 } else { 300 };
        if !self.random.random_bool(0.1) {
            let delay = Duration::from_millis(self.random.random_range(0..late));
            self.messages.push((self.now + delay, message));
        }
    }

    /// Makes a claim, and returns the epoch to which the witness consents.
    fn claim(&mut self, this: usize, claim: Claim) -> Option<u64> {
        let epoch = Epoch(self.clusters[this].last().epoch);
        let witness = self.clusters.len();
        if !self.reaches(this, witness) {
            return (self.mutant == Some(Mutant::StaleLeaderGrants) && matches!(claim, Claim::Own(..)))
                .then_some(epoch.0);
        }
        let known = self.ownership?;
        let decided = self.witness.decide(self.now, Some(known), (id(this), epoch), claim)?;
        let is_hasty =
            self.mutant == Some(Mutant::ShortAtOnce) && matches!(claim, Claim::Own(_, Span::Short));
        self.ownership = Some(OwnershipRow { is_short: decided.is_short || is_hasty, ..decided });
        self.consented_at = self.now;
        self.reaches(witness, this).then_some(decided.epoch.0)
    }

    /// The owner asks for consent; a standby follows whoever has most, and takes over if it can.
    fn ask(&mut self, this: usize) {
        self.follow(this);
        let now = self.clock(this);
        for other in self.others(this) {
            let reading = self.clock(other);
            self.check_clock(this, other, reading);
            self.clusters[this].clocks[other].refine(now, reading);
            self.clusters[this].compared[other] = self.now;
        }
        if self.clusters[this].last().owner == this {
            let probe = self.clusters[this].lease.1.probe(now);
            let standbys = self.standbys(this);
            let is_alone = standbys == Standbys::Lacking;
            let is_silent = is_alone && self.mutant == Some(Mutant::AloneUnrecorded);
            // Now and then a node stops, or runs an older release.
            let span = if self.random.random_bool(0.03) { Span::Full } else { Span::Short };
            if let Some(epoch) =
                self.claim(this, Claim::Own(if is_silent { Standbys::AsBefore } else { standbys }, span))
            {
                let is_early = self.mutant == Some(Mutant::CaughtUpAtOnce);
                if is_early && !is_alone {
                    self.ownership = self.ownership.map(|known| OwnershipRow { alone: None, ..known });
                }
                let quiet = self.witness.quiet(self.now);
                self.send(Message::Granted { to: this, epoch, probe, span, is_alone, quiet });
                return;
            }
        }
        let is_held = self.clusters[this].lease.1.is_held(now);
        if self.clusters[this].taken.filter(|_| is_held).is_none() {
            let probe = self.clusters[this].lease.1.probe(now);
            let is_heard = self.others(this).contains(&self.clusters[this].last().owner);
            let after = if is_heard { Span::Full } else { Span::Short };
            let taken = self.claim(this, Claim::TakeOver { silent: Duration::ZERO, after });
            self.clusters[this].taken = taken;
            let Some(epoch) = taken.filter(|_| self.random.random_bool(0.9)) else { return };
            self.clusters[this].lease.0 = epoch;
            self.clusters[this].lease.1.granted(probe, Span::Full);
        }
        let Some(epoch) = self.clusters[this].taken else { return };
        if !self.is_healed && self.random.random_bool(0.3) {
            // It fails to begin the epoch.
            self.clusters[this].taken = None;
            return;
        }
        let here = self.clusters[this].lineage();
        let has_everything =
            self.others(this).iter().any(|other| here.covers(&self.clusters[*other].lineage()));
        if has_everything || self.clusters.len() == 2 || self.mutant == Some(Mutant::SkipCatchUp) {
            self.takeovers += 1;
            self.begin(this, (epoch, this));
            self.clusters[this].taken = None;
            // The worst moment for a cut: the others reach each other, and do not hear of the new owner.
            if self.random.random_bool(0.3) {
                let count = self.clusters.len();
                (0..count).for_each(|from| self.cuts[from][..count].fill(from == this));
                self.cuts[this][count] = self.random.random();
            }
        }
    }

    /// What an owner tells the witness. With two standbys, it goes on alone in some walks, as for `local` sessions.
    fn standbys(&self, this: usize) -> Standbys {
        let is_needed = self.clusters.len() == 2 || self.calm == 250;
        let (cluster, is_hasty) = (&self.clusters[this], self.mutant == Some(Mutant::CaughtUpUnconfirmed));
        match cluster.quiet {
            _ if is_needed && self.others(this).is_empty() => Standbys::Lacking,
            Some((quiet, end)) if is_hasty || cluster.confirmed.iter().any(|copy| end.is_held_by(copy)) => {
                Standbys::CaughtUp { quiet }
            }
            _ => Standbys::AsBefore,
        }
    }

    fn check_clock(&mut self, this: usize, other: usize, reading: Duration) {
        let (now, cluster) = (self.clock(this), &mut self.clusters[this]);
        if cluster.clocks[other].stall(now, reading).is_some() && self.mutant != Some(Mutant::IgnoreStall) {
            cluster.lease.1.void();
            cluster.alone_until = Duration::ZERO;
        }
    }

    /// Adds the entry that makes a cluster the owner.
    fn begin(&mut self, at: usize, (epoch, owner): (u64, usize)) {
        let value = self.random.random();
        self.clusters[at].log.push(Entry { epoch, owner, value });
    }

    /// Gets entries from the owner or, if that is out of reach, from whoever has most.
    fn follow(&mut self, this: usize) {
        let rank = |other: &usize| {
            let last = self.clusters[*other].last();
            (last.epoch, last.owner == *other, self.clusters[*other].log.len())
        };
        let Some(source) = self.others(this).into_iter().max_by_key(rank) else { return };
        let (there, here) = (&self.clusters[source], &self.clusters[this]);
        let continues = there.log.starts_with(&here.log) || self.mutant == Some(Mutant::NoChain);
        if there.log.len() > here.log.len() && continues {
            let more = &there.log[here.log.len()..];
            let more = more[..self.random.random_range(1..=more.len())].to_vec();
            self.clusters[this].log.extend(more);
        } else if there.last().epoch > here.last().epoch && !there.log.starts_with(&here.log) {
            // It has entries that the new owner lacks: an operator copies the other cluster again.
            self.clusters[this].log = there.log.clone();
        }
    }

    fn deliver(&mut self) {
        let now = self.now;
        let arrived: Vec<_> = self.messages.extract_if(.., |(at, _)| *at <= now).collect();
        for (_, message) in arrived {
            match message {
                Message::Granted { to, .. } | Message::Progress { to, .. } if self.is_paused(to) => {
                    self.messages.push((self.clusters[to].paused_until, message));
                }
                Message::Granted { to, epoch, mut probe, span, is_alone, quiet } => {
                    let (now, lease) = (self.clock(to), &mut self.clusters[to].lease);
                    if self.mutant == Some(Mutant::CountFromArrival) {
                        probe = lease.1.probe(now);
                    }
                    lease.0 = lease.0.max(epoch);
                    let before = lease.1.until();
                    lease.1.granted(probe, span);
                    let (until, end) = (lease.1.until(), self.clusters[to].lineage());
                    let cluster = &mut self.clusters[to];
                    if until > before {
                        cluster.alone_until = if is_alone { until } else { Duration::ZERO };
                    }
                    if quiet != cluster.quiet.map(|(known, _)| known) {
                        cluster.quiet = quiet.map(|quiet| (quiet, end));
                    }
                }
                Message::Progress { to, from, copy, clock } => {
                    self.check_clock(to, from, clock);
                    let known = &mut self.clusters[to].confirmed[from];
                    if (copy.epoch, copy.position) > (known.epoch, known.position) {
                        *known = copy;
                    }
                }
            }
        }
    }

    /// The owner acknowledges its last entry if another cluster has it, or if it may go on alone.
    fn acknowledge(&mut self, this: usize) {
        let cluster = &self.clusters[this];
        let here = cluster.lineage();
        let is_held = cluster.confirmed.iter().any(|copy| match self.mutant {
            Some(Mutant::IgnoreEpoch) => copy.position >= here.position,
            Some(Mutant::AcknowledgeWithoutCopy) => true,
            _ => here.is_held_by(copy),
        });
        let may_act = self.is_certain(this)
            || self.mutant == Some(Mutant::AcknowledgeLate) && cluster.last().owner == this;
        // The first entry of an epoch acknowledges nothing.
        if (is_held || self.clock(this) < cluster.alone_until) && may_act && here.position > here.begin {
            // It stands for the earlier entries of its epoch.
            self.acknowledged.retain(|(_, entry)| entry.epoch != cluster.last().epoch);
            self.acknowledged.push((cluster.log.len() - 1, cluster.last()));
        }
    }

    pub(crate) fn step(&mut self) {
        for cluster in self.clusters.iter_mut().filter(|cluster| cluster.paused_until > self.now) {
            cluster.lost += STEP;
        }
        self.now += STEP;
        self.deliver();
        let count = self.clusters.len();
        for this in 0..count {
            if self.is_paused(this) {
                continue;
            }
            if self.acts(this) && self.random.random_bool(0.3) {
                let next = Entry { value: self.random.random(), ..self.clusters[this].last() };
                self.clusters[this].log.push(next);
            }
            self.acknowledge(this);
            if self.random.random_bool(0.3) {
                self.ask(this);
            }
            for to in (0..count).filter(|to| *to != this) {
                if self.reaches(this, to) && self.random.random_bool(0.5) {
                    let of = if self.mutant == Some(Mutant::ConfirmAtReceipt) { to } else { this };
                    let (copy, clock) = (self.clusters[of].lineage(), self.clock(this));
                    self.send(Message::Progress { to, from: this, copy, clock });
                }
            }
        }
    }

    /// Injects a fault, now and then.
    pub(crate) fn disturb(&mut self) {
        let count = self.clusters.len();
        let event = self.random.random_range(0..self.calm);
        let this = event % count;
        match event {
            0..40 => {
                let other = (this + self.random.random_range(1..=count)) % (count + 1);
                let is_cut = self.random.random_bool(0.5);
                for (from, to) in [(this, other), (other, this)] {
                    self.cuts[from][to] = is_cut && self.random.random_bool(0.8);
                }
            }
            // Another node leads the witness, and does not know what its predecessor has promised.
            40..46 => {
                let is_free = self.mutant == Some(Mutant::ForgetPromise);
                let term = u64::try_from(self.now.as_millis()).unwrap();
                let is_early = is_free || self.mutant == Some(Mutant::PredecessorsTooEarly);
                let until = if is_early { Duration::ZERO } else { self.consented_at };
                self.witness =
                    Witness::new(if is_free { Duration::ZERO } else { self.now }, until, TERMS, term);
            }
            // Another node leads the cluster. Responses to its predecessor do not reach it.
            46..52 => {
                let cluster = &mut self.clusters[this];
                cluster.lease.1.void();
                (cluster.lease.0, cluster.taken, cluster.alone_until, cluster.quiet) =
                    (0, None, Duration::ZERO, None);
            }
            // A planned hand-over, as the last entry of the owner.
            52..70 if self.acts(this) => {
                let to = (this + 1) % count;
                if let Some(epoch) = self.claim(this, Claim::HandOver { to: id(to) }) {
                    self.begin(this, (epoch, to));
                }
            }
            // One machine at a time: clocks that stand still together cannot expose each other.
            70..76 if self.are_clocks_compared() => {
                self.clusters[this].paused_until = self.now + STEP * self.random.random_range(1..120);
            }
            _ => {}
        }
    }

    /// Restores all links, and lets every takeover succeed.
    pub(crate) fn heal(&mut self) {
        (self.cuts, self.is_healed) = (Default::default(), true);
    }

    /// Whether no machine is paused, and all have compared their clocks since the last pause.
    fn are_clocks_compared(&self) -> bool {
        let resumed = self.clusters.iter().map(|cluster| cluster.paused_until).max().unwrap();
        let is_compared = |(this, cluster): (usize, &Cluster)| {
            cluster.compared.iter().enumerate().all(|(other, at)| other == this || *at > resumed)
        };
        self.clusters.iter().enumerate().all(is_compared)
    }

    /// Whether a cluster acts, and all others follow it.
    pub(crate) fn is_whole(&self) -> bool {
        let mut acting = (0..self.clusters.len()).filter(|this| self.acts(*this));
        acting.any(|owner| self.clusters.iter().all(|cluster| cluster.log == self.clusters[owner].log))
    }

    /// A hash of the state, without times, messages and the values of entries.
    pub(crate) fn state(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (this, cluster) in self.clusters.iter().enumerate() {
            (cluster.lineage(), cluster.taken, &cluster.confirmed, self.acts(this)).hash(&mut hasher);
        }
        hasher.finish()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        // After a pause, a replaced owner may act for the rest of its lease. What it acknowledges must still survive.
        let is_bound = |this: &usize| self.now >= self.clusters[*this].paused_until + TERMS.length;
        let acting: Vec<usize> =
            (0..self.clusters.len()).filter(|this| self.is_certain(*this)).filter(is_bound).collect();
        if acting.len() > 1 {
            return Err(format!("{acting:?} act at the same time"));
        }
        let Some(owner) = acting.first() else { return Ok(()) };
        let is_lost =
            |(before, entry): &&(usize, Entry)| self.clusters[*owner].log.get(*before) != Some(entry);
        match self.acknowledged.iter().find(is_lost) {
            Some((before, entry)) => {
                Err(format!("{entry:?} after {before} others was acknowledged, and is lost"))
            }
            None => Ok(()),
        }
    }
}
