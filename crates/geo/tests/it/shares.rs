//! Three regions of two nodes share a limit, in virtual time.

use std::{collections::BTreeMap, time::Duration};

use geo::{Escrow, Grant, Holding, Report};
use ids::RegionId;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

const REGIONS: [RegionId; 3] = [RegionId(0), RegionId(1), RegionId(2)];
const TICK: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
struct Node {
    holder: u64,
    round: u64,
    holding: Holding,
    /// When the question was sent that has no answer yet.
    sent: Option<Duration>,
    next_round: Duration,
    /// Until when it reaches no witness.
    cut_until: Duration,
}

/// A node, with its holder and its round.
type Sender = (usize, u64, u64);

enum Message {
    Question(Sender, Report),
    /// A leader has read its clock and confirmed that it leads. It may be deposed before it decides.
    Confirmed(Sender, Report, usize, Duration),
    Answer(Sender, Grant),
}

struct World {
    random: StdRng,
    now: Duration,
    limit: u64,
    has_faults: bool,
    /// Whether what is taken stays in use, like spend. If not, each use is over at once.
    is_lasting: bool,
    nodes: [Node; 6],
    leaders: Vec<Escrow>,
    stored: Vec<(RegionId, u64)>,
    messages: BTreeMap<Duration, Vec<Message>>,
    is_busy: [bool; 3],
    taken: [u64; 3],
}

impl World {
    fn new(seed: u64, limit: u64, is_lasting: bool) -> Self {
        let mut world = Self {
            random: StdRng::seed_from_u64(seed),
            now: Duration::ZERO,
            limit,
            has_faults: false,
            is_lasting,
            nodes: Default::default(),
            leaders: Vec::new(),
            stored: Vec::new(),
            messages: BTreeMap::new(),
            is_busy: [false; 3],
            taken: [0; 3],
        };
        (0..6).for_each(|node| world.restart(node));
        world.elect();
        world
    }

    fn restart(&mut self, node: usize) {
        self.nodes[node] = Node { holder: self.random.random(), ..Node::default() };
    }

    fn elect(&mut self) {
        self.leaders.push(Escrow::new(self.now, self.is_lasting.then_some(self.stored.as_slice())));
    }

    fn used(&self, region: usize) -> u64 {
        if self.is_lasting { self.taken[region] } else { 0 }
    }

    fn share(&mut self, node: usize) -> u64 {
        self.nodes[node].holding.share(self.now, self.limit)
    }

    fn send(&mut self, message: Message) {
        let ticks = if self.has_faults && self.random.random_ratio(1, 10) { 300 } else { 4 };
        let at = self.now + TICK * self.random.random_range(1..=ticks);
        if !(self.has_faults && self.random.random_ratio(1, 20)) {
            self.messages.entry(at).or_default().push(message);
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Question(from, report) => {
                self.send(Message::Confirmed(from, report, self.leaders.len() - 1, self.now));
            }
            Message::Confirmed(from @ (node, holder, round), report, leader, now) => {
                let grant =
                    self.leaders[leader].report(now, (REGIONS[node / 2], holder, round), report, &REGIONS);
                grant.into_iter().for_each(|grant| self.send(Message::Answer(from, grant)));
            }
            Message::Answer((node, holder, round), grant) => {
                let node = &mut self.nodes[node];
                if let Some(sent) = node.sent.take_if(|_| (node.holder, node.round) == (holder, round)) {
                    node.holding.accept((sent, self.now), self.limit, grant);
                    node.next_round = self.now + if grant.is_recall { Duration::ZERO } else { PAUSE };
                }
            }
        }
    }

    fn act(&mut self, idx: usize) {
        let (region, now) = (idx / 2, self.now);
        if self.is_busy[region] && self.used(region) < self.share(idx) && self.random.random_ratio(1, 4) {
            self.taken[region] += 1;
        }
        let is_busy = u64::from(self.is_busy[region]);
        let report = Report {
            limit: self.limit,
            held: self.share(idx),
            used: self.used(region),
            need: is_busy,
            demand: is_busy * if self.is_lasting { 1 } else { self.limit },
            capacity: u64::MAX,
            is_active: true,
            ..Report::default()
        };
        let node = &mut self.nodes[idx];
        if now >= node.sent.map_or(node.next_round, |sent| sent + TIMEOUT) && now >= node.cut_until {
            (node.round, node.sent) = (node.round + 1, Some(now));
            let from = (idx, node.holder, node.round);
            for _ in 0..self.random.random_range(1..=2) {
                self.send(Message::Question(from, report));
            }
        }
    }

    fn inject(&mut self) {
        let node = self.random.random_range(0..6);
        match self.random.random_range(0..1_000) {
            0 => self.elect(),
            1..3 => self.restart(node),
            3..6 => self.nodes[node].cut_until = self.now + TICK * self.random.random_range(0..1_000),
            6..20 => self.is_busy[node / 2] ^= true,
            _ => {}
        }
    }

    /// The largest share on which a node of each region may act.
    fn shares(&mut self) -> [u64; 3] {
        [0, 2, 4].map(|node| self.share(node).max(self.share(node + 1)))
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.now += TICK;
            if self.has_faults {
                self.inject();
            }
            for message in self.messages.remove(&self.now).unwrap_or_default() {
                self.deliver(message);
            }
            (0..6).for_each(|node| self.act(node));
            if self.now.as_millis().is_multiple_of(2_000) {
                self.stored = self.leaders.last().unwrap().used();
            }
            let shares = self.shares();
            assert!(
                shares.iter().sum::<u64>() <= self.limit,
                "{shares:?} of {} at {:?}",
                self.limit,
                self.now
            );
        }
    }
}

#[test]
fn shares_never_exceed_the_limit_and_one_busy_region_gets_it_all() {
    for seed in 0..100 {
        println!("seed {seed}");
        let mut world = World::new(seed, [1, 2, 10, 1_000][usize::try_from(seed % 4).unwrap()], false);
        world.has_faults = true;
        world.run(120);
        (world.has_faults, world.is_busy) = (false, [false, true, false]);
        world.run(45);
        assert_eq!(world.shares(), [0, world.limit, 0]);
    }
}

#[test]
fn regions_together_use_exactly_the_limit_whoever_leads() {
    for seed in 0..50 {
        let mut world = World::new(seed, 400, true);
        for _ in 0..4 {
            world.is_busy = [(); 3].map(|()| world.random.random());
            world.run(7);
            world.elect();
        }
        world.is_busy = [true, false, false];
        world.run(90);
        assert_eq!(world.taken.iter().sum::<u64>(), 400, "seed {seed}: {:?}", world.taken);
    }
}

#[test]
fn busy_regions_take_turns_at_a_limit_of_one() {
    for seed in 0..20 {
        let mut world = World::new(seed, 1, false);
        world.is_busy = [true; 3];
        world.run(65);
        assert!(
            world.taken.iter().all(|taken| *taken > 250),
            "seed {seed}: {:?} of about 1,500",
            world.taken
        );
    }
}

#[test]
fn what_a_lost_region_has_used_counts_under_the_next_leader() {
    let mut world = World::new(1, 1_000, true);
    world.is_busy = [true, false, false];
    world.run(15);
    world.is_busy = [false; 3];
    world.run(3);
    let lost = world.taken[0];
    world.nodes[..2].iter_mut().for_each(|node| node.cut_until = Duration::MAX);
    world.elect();
    world.is_busy = [false, true, false];
    world.run(200);
    assert!(lost > 0 && world.taken == [lost, 1_000 - lost, 0], "{:?}", world.taken);
}

#[test]
fn the_share_of_a_silent_node_stays_taken_until_its_region_reports_again() {
    let (mut escrow, at) = (Escrow::new(Duration::ZERO, Some(&[])), Duration::from_secs);
    let report = |used, need| Report {
        limit: 10,
        used,
        need,
        capacity: u64::MAX,
        is_active: true,
        ..Report::default()
    };
    let mut share = |seconds, (region, holder): (usize, u64), report| {
        escrow.report(at(seconds), (REGIONS[region], holder, seconds), report, &[]).unwrap().share
    };
    assert_eq!(share(10, (0, 1), report(0, 10)), 10);
    assert_eq!(share(16, (1, 2), report(0, 1)), 0, "the lease is over, but all may be spent");
    share(17, (0, 3), Report { is_active: false, ..report(7, 0) });
    assert_eq!(share(18, (1, 2), report(0, 3)), 3);
}
