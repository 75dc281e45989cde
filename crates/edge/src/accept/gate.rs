//! How many connections are open, in total and per client address.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use crate::proxies::Proxies;

/// Limits on the connections of a listener.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionLimits {
    /// Concurrent connections.
    pub connections: usize,
    /// Concurrent connections per client address. Loopback is exempt.
    pub connections_per_address: usize,
    /// Seconds in which the head of a request must arrive.
    pub head_seconds: u64,
    /// Maximum seconds between two chunks of a request body.
    pub body_seconds: u64,
    /// Seconds after which an idle connection is closed.
    pub idle_seconds: u64,
}

#[cfg(test)]
pub(super) const TEST_LIMITS: ConnectionLimits = ConnectionLimits {
    connections: 100,
    connections_per_address: 100,
    head_seconds: 10,
    body_seconds: 30,
    idle_seconds: 120,
};

/// Minimum interval between log lines about refused connections.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limits the number of open connections, in total and per client address.
#[derive(Debug)]
pub struct Gate {
    listener: &'static str,
    pub(super) limits: ConnectionLimits,
    pub(super) proxies: Proxies,
    permits: Arc<Semaphore>,
    /// By address, and by whether the connections are set aside.
    per_address: Mutex<HashMap<(IpAddr, bool), usize>>,
    refused: AtomicU64,
    logged: Mutex<Option<Instant>>,
}

/// Permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    pub(super) gate: Arc<Gate>,
    address: IpAddr,
    /// Whether it is counted as set aside; `None` if it is exempt. Changes only under the lock of the counts.
    is_aside: Mutex<Option<bool>>,
    _permit: OwnedSemaphorePermit,
}

impl Gate {
    /// Creates the gate of a listener, whose name appears in the log.
    pub fn new(listener: &'static str, limits: ConnectionLimits) -> Arc<Self> {
        Self::behind(listener, limits, Proxies::default())
    }

    /// Like [`Gate::new`], without a limit per address for proxies, which connect for many clients.
    pub fn behind(listener: &'static str, limits: ConnectionLimits, proxies: Proxies) -> Arc<Self> {
        Arc::new(Self {
            listener,
            proxies,
            permits: Arc::new(Semaphore::new(limits.connections)),
            limits,
            per_address: Mutex::default(),
            refused: AtomicU64::new(0),
            logged: Mutex::default(),
        })
    }

    /// Number of connections refused so far.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        self.limits.connections - self.permits.available_permits()
    }

    /// A permit for a connection from an address, unless there are too many.
    pub(super) fn admit(self: &Arc<Self>, from: IpAddr) -> Option<ConnectionPermit> {
        let address = address_key(from);
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let mut per_address = self.per_address.lock();
        let count = per_address.entry((address, false)).or_default();
        // Loopback is exempt: it is a local proxy, or the operator's own load.
        let is_exempt = from.is_loopback() || self.proxies.contains(from);
        let is_over = *count >= self.limits.connections_per_address && !is_exempt;
        if let (Ok(permit), false) = (permit, is_over) {
            *count += 1;
            let is_aside = Mutex::new(Some(false));
            return Some(ConnectionPermit { gate: Arc::clone(self), address, is_aside, _permit: permit });
        }
        if *count == 0 {
            per_address.remove(&(address, false));
        }
        drop(per_address);
        let refused = self.refused.fetch_add(1, Ordering::Relaxed) + 1;
        let mut logged = self.logged.lock();
        if logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged = Some(Instant::now());
            let open = self.open();
            let listener = self.listener;
            tracing::warn!(listener, %from, open, refused, "connection limit reached; refusing connections");
        }
        None
    }
}

impl ConnectionPermit {
    /// Moves the connection to a second count of its address, if that has room. A client opens a stream of tokens
    /// beside its other connection, and must not be kept out by it.
    pub(super) fn set_aside(&self) {
        let (mut per_address, aside) = (self.gate.per_address.lock(), (self.address, true));
        let count = per_address.get(&aside).copied().unwrap_or(0);
        let mut is_aside = self.is_aside.lock();
        if count < self.gate.limits.connections_per_address && *is_aside == Some(false) {
            *is_aside = Some(true);
            per_address.insert(aside, count + 1);
            count_down(&mut per_address, (self.address, false));
        }
    }

    /// Counts the connection no longer for its address.
    pub(super) fn exempt(&self) {
        let mut per_address = self.gate.per_address.lock();
        let counted = self.is_aside.lock().take();
        if let Some(is_aside) = counted {
            count_down(&mut per_address, (self.address, is_aside));
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.exempt();
    }
}

fn count_down(counts: &mut HashMap<(IpAddr, bool), usize>, key: (IpAddr, bool)) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

/// The key that an address is counted under. An IPv6 /64 network belongs to one customer.
fn address_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => match address.to_ipv4_mapped() {
            Some(address) => address.into(),
            None => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exempt_connection_frees_its_place_once() {
        let gate = Gate::new("http", ConnectionLimits { connections_per_address: 1, ..TEST_LIMITS });
        let router = IpAddr::from([192, 0, 2, 1]);
        let exempt = gate.admit(router).unwrap();
        exempt.exempt();
        let _second = gate.admit(router).unwrap();
        drop(exempt);
        assert!(gate.admit(router).is_none());
    }

    #[test]
    fn connections_are_limited_per_address_except_on_loopback() {
        let limits = ConnectionLimits { connections: 6, connections_per_address: 2, ..TEST_LIMITS };
        let gate = Gate::new("http", limits);
        let (one, other) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let first = gate.admit(one).unwrap();
        let _second = gate.admit(one).unwrap();
        assert!(gate.admit(one).is_none());
        let _other = gate.admit(other).unwrap();
        drop(first);
        let _again = gate.admit(one).unwrap();
        let here = IpAddr::from([127, 0, 0, 1]);
        let _here: Vec<_> = (0..3).map(|_| gate.admit(here).unwrap()).collect();
        assert!(gate.admit(here).is_none() && gate.admit(other).is_none(), "the total limit is 6");
        assert_eq!((gate.refused(), gate.open()), (3, 6));
    }

    #[test]
    fn as_many_connections_can_be_set_aside_as_an_address_may_have() {
        let gate = Gate::new("http", ConnectionLimits { connections_per_address: 1, ..TEST_LIMITS });
        let address = IpAddr::from([192, 0, 2, 1]);
        let first = gate.admit(address).unwrap();
        first.set_aside();
        let second = gate.admit(address).unwrap();
        second.set_aside();
        assert!(gate.admit(address).is_none());
        drop((first, second));
        assert!(gate.per_address.lock().is_empty());
    }

    #[test]
    fn ipv6_addresses_of_one_64_network_share_a_limit() {
        let key = |text: &str| address_key(text.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::ffff:1"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
    }

    #[test]
    fn trusted_proxies_have_no_limit_per_address() {
        let limits = ConnectionLimits { connections_per_address: 1, ..TEST_LIMITS };
        let gate = Gate::behind("http", limits, Proxies::parse(&["10.0.0.1".into()]).unwrap());
        let permits = [1, 1, 2, 2].map(|host: u8| gate.admit(IpAddr::from([10, 0, 0, host])));
        assert_eq!(permits.each_ref().map(Option::is_some), [true, true, true, false]);
    }
}
