//! How much may be on its way over a link between regions.
//!
//! The window follows the time that packets wait in queues. So it fills a link without filling its queues, and does
//! not take every lost packet for a sign of a busy link, as CUBIC does. Large windows aim at shorter queues than small
//! ones. That makes connections share a link equally (G. Kumar et al., "Swift: Delay is Simple and Effective for
//! Congestion Control in the Datacenter", SIGCOMM 2020).
//!
//! What a round trip takes without queues has to be measured again from time to time, because routes change. For that,
//! a connection lets its part of the queue drain, as in BBR (draft-ietf-ccwg-bbr, `ProbeRTT`).

use std::time::{Duration, Instant};

/// Packets should wait this long in queues, in seconds: the least, and what is added for a window of one packet.
const WAIT: (f64, f64) = (0.010, 0.126);
/// How fast the window follows its target.
const GAIN: f64 = 0.5;
/// Growth per round trip until packets wait, and what remains once they do.
const START: (f64, f64) = (1.5, 0.7);
/// How often a new connection checks that, per round trip. At the end of one, it may already have sent too much.
const CHECKS: u32 = 4;
/// How long packets then wait, as a share of how long they should.
const START_WAIT: f64 = 0.6;
/// Number of packets in the first window.
pub(crate) const FIRST: f64 = 10.0;
/// The same for the smallest.
const LEAST: f64 = 4.0;
/// Share of lost packets from which on the link is busy, although nothing may wait.
const LOSS_MAX: f64 = 0.02;
/// Number of lost packets that say nothing.
const LOST_MIN: f64 = 3.0;
/// What remains of the window when the link is busy.
const BACK_OFF: f64 = 0.7;
/// How near the window may come to where packets were lost before it grows slowly.
const CAUTION: f64 = 0.9;
/// How much faster that limit grows with every round trip.
const CEILING_GROWTH: f64 = 0.002;
/// After this time without a round trip that is nearly the shortest one, the queue has to drain.
const BASE_AGE_MAX: Duration = Duration::from_secs(5);
/// Number of round trips that this takes.
const DRAIN_ROUNDS: u8 = 2;

/// The number of packets that may be on their way.
#[derive(Debug, Clone)]
pub(crate) struct Window {
    packets: f64,
    /// Until packets wait for the first time.
    is_starting: bool,
    /// The shortest of the latest round trips, and when the first of them ended.
    latest: Option<(Duration, Instant)>,
    /// Above this, packets were lost.
    ceiling: f64,
    /// When the link was last busy, and the number of round trips since then.
    busy: Option<Instant>,
    calm: f64,
    /// The shortest round trip, and when one was last nearly as short.
    base: Duration,
    base_at: Instant,
    /// While the queue drains: the number of round trips left, and the window.
    draining: Option<(u8, f64)>,
    /// Numbers of packets that arrived and were lost lately.
    arrived: f64,
    lost: f64,
    round: Round,
}

/// What happens in a round trip.
#[derive(Debug, Clone)]
struct Round {
    began: Instant,
    shortest: Duration,
    arrived: f64,
}

impl Round {
    fn new(now: Instant) -> Self {
        Self { began: now, shortest: Duration::MAX, arrived: 0.0 }
    }
}

impl Window {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            packets: FIRST,
            is_starting: true,
            latest: None,
            ceiling: f64::MAX,
            busy: None,
            calm: 0.0,
            base: Duration::MAX,
            base_at: now,
            draining: None,
            arrived: 0.0,
            lost: 0.0,
            round: Round::new(now),
        }
    }

    pub(crate) fn packets(&self) -> f64 {
        self.draining.map_or(self.packets, |(_, packets)| packets)
    }

    /// Packets have arrived that were sent at this time.
    pub(crate) fn arrived(&mut self, now: Instant, sent: Instant, packets: f64) {
        let took = now.saturating_duration_since(sent);
        self.base = self.base.min(took);
        self.round.shortest = self.round.shortest.min(took);
        self.round.arrived += packets;
        if self.is_starting {
            self.check_start(now, took);
        }
        if sent >= self.round.began {
            self.end_round(now);
        }
    }

    /// Ends the fast growth of a new connection once packets wait.
    fn check_start(&mut self, now: Instant, took: Duration) {
        let (shortest, since) = self.latest.take().unwrap_or((took, now));
        let shortest = shortest.min(took);
        if now.saturating_duration_since(since) < self.base / CHECKS {
            self.latest = Some((shortest, since));
        } else if (shortest - self.base).as_secs_f64() > self.target() * START_WAIT {
            self.is_starting = false;
            let without_queue = self.base.as_secs_f64() / shortest.as_secs_f64();
            self.packets = (self.packets * without_queue * START.1).max(LEAST);
        }
    }

    /// How long packets should wait, in seconds.
    fn target(&self) -> f64 {
        WAIT.0 + WAIT.1 / self.packets.sqrt()
    }

    /// Packets were lost, the last of which was sent at this time.
    pub(crate) fn lost(&mut self, sent: Instant, packets: f64) {
        if self.is_news(sent) {
            self.lost += packets;
        }
    }

    /// A router has marked a packet that was sent at this time, because its queue is long.
    pub(crate) fn marked(&mut self, now: Instant, sent: Instant) {
        if self.is_news(sent) {
            self.back_off(now);
        }
    }

    /// Whether a packet was sent after the window had become smaller because the link was busy.
    fn is_news(&self, sent: Instant) -> bool {
        self.busy.is_none_or(|at| sent > at)
    }

    fn back_off(&mut self, now: Instant) {
        self.ceiling = self.packets * CAUTION;
        self.packets = (self.packets * BACK_OFF).max(LEAST);
        self.is_starting = false;
        (self.busy, self.calm) = (Some(now), 0.0);
        (self.arrived, self.lost) = (0.0, 0.0);
    }

    fn end_round(&mut self, now: Instant) {
        let Round { shortest, arrived, .. } = std::mem::replace(&mut self.round, Round::new(now));
        self.arrived += arrived;
        match &mut self.draining {
            Some((rounds @ 2.., _)) => *rounds -= 1,
            Some(_) => (self.draining, self.base, self.base_at) = (None, shortest, now),
            None => self.adjust(now, shortest, arrived > self.packets / 2.0),
        }
        if self.lost > LOST_MIN + LOSS_MAX * (self.arrived + self.lost) {
            self.back_off(now);
        }
        (self.arrived, self.lost) = (self.arrived / 2.0, self.lost / 2.0);
    }

    /// Adjusts the window to the time that packets waited. `is_full`: whether most of it was used.
    fn adjust(&mut self, now: Instant, shortest: Duration, is_full: bool) {
        let (waited, took) = (shortest.saturating_sub(self.base), shortest.as_secs_f64());
        if waited < self.base / 32 {
            self.base_at = now;
        } else if now.saturating_duration_since(self.base_at) > BASE_AGE_MAX {
            if is_full {
                let on_the_way = self.packets * self.base.as_secs_f64() / took;
                self.draining = Some((DRAIN_ROUNDS, (on_the_way / 2.0).max(LEAST)));
            } else {
                // The queue is not that of this connection, or there is none.
                (self.base, self.base_at) = (shortest, now);
            }
        }
        if self.is_starting {
            self.packets *= if is_full { START.0 } else { 1.0 };
            return;
        }
        self.calm += 1.0;
        self.ceiling *= 1.0 + CEILING_GROWTH * self.calm;
        let most = if is_full { (self.ceiling - self.packets).max(0.0) + 1.0 } else { 0.0 };
        let change = 1.0 + GAIN * self.packets * (self.target() - waited.as_secs_f64()) / took;
        self.packets = (self.packets + change.clamp(-self.packets / 2.0, most)).max(LEAST);
    }
}

#[cfg(test)]
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "microseconds of a few minutes"
)]
mod tests {
    use std::{cmp::Reverse, collections::BinaryHeap};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const PACKET_BITS: f64 = 1_452.0 * 8.0;

    /// A link that all packets share. Times are in microseconds.
    struct Link {
        mbit: f64,
        /// Packets that would wait longer are lost.
        queue: f64,
        loss: f64,
        /// Round trip, and from when on it is another one.
        round_trip: f64,
        changed: (u64, f64),
    }

    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    enum Event {
        Send,
        Arrived { sent: u64 },
        Lost { sent: u64 },
    }

    struct Sender {
        window: Window,
        on_the_way: f64,
        /// How long a packet takes.
        took: f64,
        is_blocked: bool,
        delivered: f64,
    }

    /// What happened from some second on.
    #[derive(Debug)]
    struct Outcome {
        /// Share of the bandwidth.
        used: f64,
        waited_ms: f64,
        lost: f64,
        /// What the slowest sender delivered, as a share of the fastest.
        fairness: f64,
    }

    fn run(link: &Link, senders: usize, (from, to): (u64, u64)) -> Outcome {
        let began = tokio::time::Instant::now().into_std();
        let at = |micros: u64| began + Duration::from_micros(micros);
        let mut random = StdRng::seed_from_u64(7);
        let new = || Sender {
            window: Window::new(began),
            on_the_way: 0.0,
            took: link.round_trip,
            is_blocked: false,
            delivered: 0.0,
        };
        let mut all: Vec<Sender> = std::iter::repeat_with(new).take(senders).collect();
        let mut events: BinaryHeap<_> =
            (0..senders).map(|of| Reverse((of as u64 * 100_000, Event::Send, of))).collect();
        let (mut free, mut last, mut sent, mut lost, mut waited) = (0.0_f64, 0.0_f64, 0.0, 0.0, 0.0);
        while let Some(Reverse((now, event, of))) = events.pop().filter(|next| next.0.0 < to * 1_000_000) {
            let (sender, counts) = (&mut all[of], f64::from(now >= from * 1_000_000));
            let here = now as f64;
            if event == Event::Send {
                if sender.on_the_way + 1.0 > sender.window.packets() {
                    sender.is_blocked = true;
                    continue;
                }
                sender.on_the_way += 1.0;
                let wait = (free - here).max(0.0);
                let is_lost = wait > link.queue || random.random_bool(link.loss);
                let base = if now < link.changed.0 { link.round_trip } else { link.changed.1 };
                // Up to 5 ms of jitter in each direction, without reordering.
                let jitter = random.random_range(0.0..5_000.0) + random.random_range(0.0..5_000.0);
                if !is_lost {
                    free = free.max(here) + PACKET_BITS / link.mbit;
                }
                last = last.max(here + base + jitter).max(free + base);
                (sent, lost, waited) =
                    (sent + counts, lost + counts * f64::from(is_lost), waited + counts * wait);
                let next = if is_lost { Event::Lost { sent: now } } else { Event::Arrived { sent: now } };
                events.push(Reverse((last as u64, next, of)));
                let pace = sender.took / 1.25 / sender.window.packets();
                events.push(Reverse((now + pace as u64, Event::Send, of)));
                continue;
            }
            sender.on_the_way -= 1.0;
            match event {
                Event::Arrived { sent } => {
                    sender.delivered += counts;
                    sender.took += ((now - sent) as f64 - sender.took) / 8.0;
                    sender.window.arrived(at(now), at(sent), 1.0);
                }
                Event::Lost { sent } => sender.window.lost(at(sent), 1.0),
                Event::Send => {}
            }
            if std::mem::take(&mut sender.is_blocked) {
                events.push(Reverse((now, Event::Send, of)));
            }
        }
        let delivered = all.iter().map(|sender| sender.delivered);
        Outcome {
            used: delivered.clone().sum::<f64>() * PACKET_BITS / 1e6 / (to - from) as f64 / link.mbit,
            waited_ms: waited / sent / 1e3,
            lost: lost / sent,
            fairness: delivered.clone().fold(f64::MAX, f64::min) / delivered.fold(0.0, f64::max),
        }
    }

    fn link(mbit: f64, queue_ms: f64, loss: f64) -> Link {
        Link { mbit, queue: queue_ms * 1e3, loss, round_trip: 80_000.0, changed: (u64::MAX, 0.0) }
    }

    #[test]
    fn links_are_used_without_filling_their_queues() {
        for (mbit, queue_ms) in [(15.0, 320.0), (40.0, 320.0), (100.0, 50.0), (400.0, 50.0)] {
            for (loss, senders) in [(0.0, 1), (0.005, 4)] {
                let outcome = run(&link(mbit, queue_ms, loss), senders, (0, 15));
                let Outcome { used, waited_ms, lost, fairness } = outcome;
                assert!(
                    used > 0.9 && waited_ms < 60.0 && lost < loss + 0.02 && fairness > 0.4,
                    "{mbit} Mbit/s, {senders} senders: {outcome:?}"
                );
            }
        }
    }

    #[test]
    fn new_connections_lose_little() {
        let outcome = run(&link(100.0, 50.0, 0.0), 4, (0, 2));
        assert!(outcome.used > 0.55 && outcome.lost < 0.04, "{outcome:?}");
    }

    #[test]
    fn links_that_queue_nothing_are_used_carefully() {
        let outcome = run(&link(100.0, 1.0, 0.0), 1, (5, 35));
        assert!(outcome.used > 0.7 && outcome.lost < 0.02, "{outcome:?}");
    }

    #[test]
    fn longer_routes_are_noticed() {
        let longer = Link { changed: (20_000_000, 120_000.0), ..link(100.0, 50.0, 0.0) };
        let outcome = run(&longer, 1, (30, 45));
        assert!(outcome.used > 0.9, "{outcome:?}");
    }
}
