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
    per_address: Mutex<HashMap<IpAddr, usize>>,
    refused: AtomicU64,
    logged: Mutex<Option<Instant>>,
}

/// Permit for one connection, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    pub(super) gate: Arc<Gate>,
    address: IpAddr,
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
        let count = per_address.entry(address).or_default();
        // Loopback is exempt: it is a local proxy, or the operator's own load.
        let is_exempt = from.is_loopback() || self.proxies.contains(from);
        let is_over = *count >= self.limits.connections_per_address && !is_exempt;
        if let (Ok(permit), false) = (permit, is_over) {
            *count += 1;
            return Some(ConnectionPermit { gate: Arc::clone(self), address, _permit: permit });
        }
        if *count == 0 {
            per_address.remove(&address);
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

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut per_address = self.gate.per_address.lock();
        if let Some(count) = per_address.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                per_address.remove(&self.address);
            }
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
