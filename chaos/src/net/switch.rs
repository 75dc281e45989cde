//! A switch between TUN devices, in this process. Every packet between hosts passes through it, over links that
//! may be slow, lossy or cut. It needs no kernel module, and a seed determines which packets are affected.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{
    runtime::{self, Handle},
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use tun_rs::{AsyncDevice, SyncDevice};

/// Maximum queue length per host. Further packets are dropped, as by a router.
const QUEUE_LEN: usize = 4_096;

/// A host: the last byte of its address.
pub(crate) type Host = u8;

/// The faults of a one-way link between two hosts. The default has none.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(crate) struct Link {
    /// Drops everything.
    pub(crate) cut: bool,
    /// Delay of every packet.
    pub(crate) delay: Duration,
    /// Maximum additional delay. Only `reorder` makes packets overtake one another.
    pub(crate) jitter: Duration,
    /// Share of lost packets.
    pub(crate) loss: f64,
    /// Share of duplicated packets.
    pub(crate) duplicate: f64,
    /// Share of packets that others may overtake.
    pub(crate) reorder: f64,
    /// Bandwidth in bytes per second; 0 for no limit.
    pub(crate) rate: u64,
    /// Longest time that packets wait for the bandwidth. Further ones are lost. 0 for no limit.
    pub(crate) queue: Duration,
}

/// Packet counters since the start of the switch.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) forwarded: AtomicU64,
    pub(crate) cut: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) delayed: AtomicU64,
}

/// What a link has carried since it was last set.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) carried: u32,
    pub(crate) lost: u32,
    /// Time that packets waited for bandwidth, in total.
    pub(crate) waited: Duration,
}

/// A delayed packet.
struct DelayedPacket {
    due: Instant,
    number: u64,
    packet: Vec<u8>,
}

impl PartialEq for DelayedPacket {
    fn eq(&self, other: &Self) -> bool {
        (self.due, self.number) == (other.due, other.number)
    }
}

impl Eq for DelayedPacket {}

impl PartialOrd for DelayedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DelayedPacket {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.due, self.number).cmp(&(other.due, other.number))
    }
}

/// What happens to a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// Dropped by a cut link.
    Cut,
    Lost,
    Immediate,
    /// Delivered at `due`, in this many copies.
    Delayed {
        due: Instant,
        copies: u8,
    },
}

/// The state of a link.
struct State {
    link: Link,
    random: StdRng,
    /// When the last in-order packet is due, and when the link is free for the next packet.
    last_due: Instant,
    free_at: Instant,
    traffic: Traffic,
}

impl State {
    fn new(seed: u64, from: Host, to: Host, now: Instant) -> Self {
        let random = StdRng::seed_from_u64(seed ^ (u64::from(from) << 8) ^ u64::from(to));
        let traffic = Traffic::default();
        Self { link: Link::default(), random, last_due: now, free_at: now, traffic }
    }

    /// Decides how to deliver a packet, and counts it.
    fn deliver(&mut self, length: usize, number: u64, now: Instant) -> Delivery {
        let waited = self.free_at.saturating_duration_since(now);
        let delivery = self.delivery(length, number, now);
        match delivery {
            Delivery::Cut => {}
            Delivery::Lost => self.traffic.lost += 1,
            Delivery::Immediate | Delivery::Delayed { .. } => {
                self.traffic.carried += 1;
                self.traffic.waited += waited;
            }
        }
        delivery
    }

    /// Decides how to deliver a packet of this length, the `number`-th of its sender.
    fn delivery(&mut self, length: usize, number: u64, now: Instant) -> Delivery {
        let Self { link, random, last_due, free_at, .. } = self;
        if link.cut {
            return Delivery::Cut;
        }
        if link.loss > 0.0 && random.random_bool(link.loss) {
            return Delivery::Lost;
        }
        if *link == Link::default() {
            return Delivery::Immediate;
        }
        if !link.queue.is_zero() && free_at.saturating_duration_since(now) > link.queue {
            return Delivery::Lost;
        }
        let mut due = now + link.delay;
        if !link.jitter.is_zero() {
            due += link.jitter.mul_f64(random.random_range(0.0..1.0));
        }
        if let Some(nanos) = (u64::try_from(length).unwrap_or(0) * 1_000_000_000).checked_div(link.rate) {
            *free_at = (*free_at).max(now) + Duration::from_nanos(nanos);
            due = due.max(*free_at + link.delay);
        }
        if link.reorder > 0.0 && random.random_bool(link.reorder) {
            // Does not update `last_due`, so that later packets can overtake it.
            due += link.delay / 2 + Duration::from_millis(1 + number % 4);
        } else {
            due = due.max(*last_due);
            *last_due = due;
        }
        let duplicated = link.duplicate > 0.0 && random.random_bool(link.duplicate);
        Delivery::Delayed { due, copies: 1 + u8::from(duplicated) }
    }
}

#[derive(Default)]
struct Table {
    ports: HashMap<Host, Port>,
    links: HashMap<(Host, Host), State>,
    /// A host, and the TCP or UDP port to which it cannot send.
    blocked: Option<(Host, u16)>,
}

#[derive(Clone)]
struct Port {
    device: Arc<AsyncDevice>,
    delayed: mpsc::Sender<DelayedPacket>,
}

/// The switch. Dropping it stops it.
///
/// It has a thread of its own. On the runtime of the clients, each packet would wait for their work.
pub(crate) struct Switch {
    seed: u64,
    table: Arc<Mutex<Table>>,
    pub(crate) counts: Arc<Counts>,
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

/// Ignores lock poisoning: the table is plain data, and a panic leaves it intact.
fn lock(table: &Mutex<Table>) -> MutexGuard<'_, Table> {
    table.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Switch {
    pub(crate) fn start(seed: u64) -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("switch".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Self { seed, table: Arc::default(), counts: Arc::default(), runtime: handle, _stop: stop })
    }

    /// Connects a host.
    pub(crate) fn plug(&self, host: Host, device: SyncDevice) -> io::Result<()> {
        // The device registers with the current runtime.
        let _entered = self.runtime.enter();
        let device = Arc::new(AsyncDevice::new(device)?);
        let (delayed, incoming) = mpsc::channel(QUEUE_LEN);
        self.runtime.spawn(deliver(Arc::clone(&device), incoming));
        let port = Port { device: Arc::clone(&device), delayed };
        lock(&self.table).ports.insert(host, port);
        let forward = Forward {
            from: host,
            seed: self.seed,
            table: Arc::clone(&self.table),
            counts: Arc::clone(&self.counts),
        };
        self.runtime.spawn(forward.run(device));
        Ok(())
    }

    /// Sets the faults of the link from one host to another.
    pub(crate) fn set(&self, from: Host, to: Host, link: Link) {
        let mut table = lock(&self.table);
        let state = state(&mut table.links, self.seed, from, to);
        (state.link, state.traffic) = (link, Traffic::default());
    }

    /// What the link from one host to another has carried since it was last set.
    pub(crate) fn traffic(&self, from: Host, to: Host) -> Traffic {
        state(&mut lock(&self.table).links, self.seed, from, to).traffic
    }

    /// Drops what a host sends to a TCP or UDP port. `None` ends that.
    pub(crate) fn block(&self, blocked: Option<(Host, u16)>) {
        lock(&self.table).blocked = blocked;
    }

    /// Removes the faults of all links.
    pub(crate) fn heal(&self) {
        for state in lock(&self.table).links.values_mut() {
            state.link = Link::default();
        }
    }
}

fn state(links: &mut HashMap<(Host, Host), State>, seed: u64, from: Host, to: Host) -> &mut State {
    links.entry((from, to)).or_insert_with(|| State::new(seed, from, to, Instant::now()))
}

/// Forwards the packets of one host.
struct Forward {
    from: Host,
    seed: u64,
    table: Arc<Mutex<Table>>,
    counts: Arc<Counts>,
}

impl Forward {
    async fn run(self, device: Arc<AsyncDevice>) {
        let mut buffer = vec![0u8; 1 << 16];
        let mut number = 0;
        while let Ok(length) = device.recv(&mut buffer).await {
            let packet = &buffer[..length];
            // Only IPv4 is forwarded, by the last byte of the destination address.
            if length < 24 || packet[0] >> 4 != 4 {
                continue;
            }
            number += 1;
            match self.delivery(packet, number) {
                None | Some((_, Delivery::Cut | Delivery::Lost)) => {}
                // If the device is full, the packet is dropped, as by a network card.
                Some((port, Delivery::Immediate)) => drop(port.device.try_send(packet)),
                Some((port, Delivery::Delayed { due, copies })) => {
                    for _ in 0..copies {
                        let delayed = DelayedPacket { due, number, packet: packet.to_vec() };
                        // If the queue is full, the packet is dropped as well.
                        let _ = port.delayed.try_send(delayed);
                    }
                }
            }
        }
    }

    /// Looks up the destination of a packet and decides how to deliver it.
    fn delivery(&self, packet: &[u8], number: u64) -> Option<(Port, Delivery)> {
        // No host sets IP options, so the destination port has a fixed place.
        let (to, service) = (packet[19], u16::from_be_bytes([packet[22], packet[23]]));
        let mut table = lock(&self.table);
        let port = table.ports.get(&to).cloned()?;
        let is_blocked = table.blocked == Some((self.from, service));
        let state = state(&mut table.links, self.seed, self.from, to);
        let delivery =
            if is_blocked { Delivery::Cut } else { state.deliver(packet.len(), number, Instant::now()) };
        let counts = &self.counts;
        let counted: &[&AtomicU64] = match delivery {
            Delivery::Cut => &[&counts.cut],
            Delivery::Lost => &[&counts.lost],
            Delivery::Immediate => &[&counts.forwarded],
            Delivery::Delayed { .. } => &[&counts.forwarded, &counts.delayed],
        };
        for count in counted {
            count.fetch_add(1, Ordering::Relaxed);
        }
        Some((port, delivery))
    }
}

/// Delivers delayed packets when they are due.
async fn deliver(device: Arc<AsyncDevice>, mut incoming: mpsc::Receiver<DelayedPacket>) {
    let mut heap: BinaryHeap<Reverse<DelayedPacket>> = BinaryHeap::new();
    loop {
        let due = heap.peek().map(|Reverse(next)| next.due);
        tokio::select! {
            biased;
            packet = incoming.recv() => match packet {
                Some(packet) => heap.push(Reverse(packet)),
                None => return,
            },
            () = async { sleep_until(due.unwrap_or_else(Instant::now)).await }, if due.is_some() => {
                if let Some(Reverse(next)) = heap.pop() {
                    // If the device is full, the packet is dropped.
                    drop(device.try_send(&next.packet));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How packets of 1,000 bytes, sent one per millisecond, are delivered, and with what delay.
    fn deliveries(link: Link, seed: u64, packets: u64) -> Vec<(Delivery, Option<Duration>)> {
        let start = Instant::now();
        let mut state = State { link, ..State::new(seed, 10, 11, start) };
        let send = |number| {
            let now = start + Duration::from_millis(number);
            let delivery = state.delivery(1_000, number, now);
            let delay = if let Delivery::Delayed { due, .. } = delivery { Some(due - now) } else { None };
            (delivery, delay)
        };
        (0..packets).map(send).collect()
    }

    fn delays(deliveries: &[(Delivery, Option<Duration>)]) -> Vec<Duration> {
        deliveries.iter().filter_map(|(_, delay)| *delay).collect()
    }

    #[test]
    fn healthy_links_deliver_immediately_and_cut_links_drop_everything() {
        let healthy = deliveries(Link::default(), 1, 100);
        assert!(healthy.iter().all(|(delivery, _)| *delivery == Delivery::Immediate));
        let cut = Link { cut: true, delay: Duration::from_millis(1), ..Link::default() };
        assert!(deliveries(cut, 1, 100).iter().all(|(delivery, _)| *delivery == Delivery::Cut));
    }

    #[test]
    fn packet_delivery_is_deterministic_for_a_seed() {
        let lossy = Link {
            delay: Duration::from_millis(1),
            jitter: Duration::from_millis(2),
            loss: 0.05,
            duplicate: 0.02,
            reorder: 0.05,
            ..Link::default()
        };
        let run = |seed| -> Vec<(bool, Option<Duration>)> {
            let deliveries = deliveries(lossy, seed, 2_000).into_iter();
            deliveries.map(|(delivery, delay)| (delivery == Delivery::Lost, delay)).collect()
        };
        assert_eq!(run(7), run(7));
        assert_ne!(run(7), run(8));
    }

    #[test]
    fn loss_and_duplication_match_the_configured_rates() {
        let link = Link { loss: 0.1, duplicate: 0.2, ..Link::default() };
        let deliveries = deliveries(link, 3, 10_000);
        let lost = deliveries.iter().filter(|(delivery, _)| *delivery == Delivery::Lost).count();
        assert!((900..1_100).contains(&lost), "{lost} of 10,000 packets were lost");
        let is_duplicated =
            |(delivery, _): &&(Delivery, _)| matches!(delivery, Delivery::Delayed { copies: 2, .. });
        let duplicated = deliveries.iter().filter(is_duplicated).count();
        assert!((1_600..2_000).contains(&duplicated), "{duplicated} of 10,000 packets were duplicated");
    }

    #[test]
    fn delays_stay_within_bounds_and_keep_the_order_unless_reordering() {
        let ms = Duration::from_millis;
        let link = Link { delay: ms(20), jitter: ms(10), ..Link::default() };
        let delays = delays(&deliveries(link, 5, 5_000));
        assert!(delays.iter().all(|delay| (ms(20)..ms(30)).contains(delay)), "{delays:?}");
        let overtaken = |link| {
            let deliveries = deliveries(link, 5, 5_000);
            let due: Vec<Instant> = deliveries
                .iter()
                .filter_map(
                    |(delivery, _)| {
                        if let Delivery::Delayed { due, .. } = delivery { Some(*due) } else { None }
                    },
                )
                .collect();
            due.windows(2).filter(|pair| pair[1] < pair[0]).count()
        };
        assert_eq!(overtaken(link), 0);
        assert!(overtaken(Link { reorder: 0.1, ..link }) > 100);
    }

    #[test]
    fn limited_bandwidth_queues_packets() {
        // 1,000 packets of 1,000 bytes within one second, over a link with 500,000 bytes per second.
        let delays = delays(&deliveries(Link { rate: 500_000, ..Link::default() }, 1, 1_000));
        assert!(delays.first().is_some_and(|first| *first == Duration::from_millis(2)), "{delays:?}");
        assert!(delays.last().is_some_and(|last| *last >= Duration::from_secs(1)), "{delays:?}");
        let queue = Duration::from_millis(50);
        let deliveries = deliveries(Link { rate: 500_000, queue, ..Link::default() }, 1, 1_000);
        let lost = deliveries.iter().filter(|(delivery, _)| *delivery == Delivery::Lost).count();
        assert!((400..500).contains(&lost), "{lost} of 1,000 packets were lost");
        let longest = deliveries.iter().filter_map(|(_, delay)| *delay).max();
        assert!(longest.is_some_and(|delay| delay <= queue + Duration::from_millis(2)), "{longest:?}");
    }
}
