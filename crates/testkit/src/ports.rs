//! Ports that no other test on this machine uses, even while the node that listens on them is down.

use std::{
    net::{SocketAddr, TcpListener},
    ops::Range,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{self, UnixDatagram},
    },
};

use anyhow::Context as _;
use parking_lot::Mutex;

/// Below the ephemeral range, from which the kernel takes the ports of outgoing connections.
const PORTS: Range<u16> = 10_000..32_000;
/// Number of ports that a process reserves at once.
const BLOCK_LEN: u16 = 100;

/// Returns a loopback address that is free, and that this function returns to no other caller or running process.
///
/// # Errors
///
/// No port is free. The running processes share 22,000, and each keeps its own until it ends.
pub fn free_address() -> anyhow::Result<SocketAddr> {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved::new());
    RESERVED.lock().free_address()
}

/// Reserved blocks of ports.
struct Reserved {
    /// An abstract socket (`unix(7)`) per block: a lock that ends with its process and leaves no file.
    locks: Vec<UnixDatagram>,
    unused: Range<u16>,
}

impl Reserved {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn free_address(&mut self) -> anyhow::Result<SocketAddr> {
        loop {
            let mut addresses = self.unused.by_ref().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
            if let Some(address) = addresses.find(|address| TcpListener::bind(address).is_ok()) {
                return Ok(address);
            }
            let block = PORTS.step_by(BLOCK_LEN.into()).find_map(|first| Some((first, lock_block(first)?)));
            let (first, lock) = block.with_context(|| format!("no free port in {PORTS:?}"))?;
            self.locks.push(lock);
            self.unused = first..first + BLOCK_LEN;
        }
    }
}

fn lock_block(first: u16) -> Option<UnixDatagram> {
    let name = net::SocketAddr::from_abstract_name(format!("orchestra-test-ports-{first}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_processes_get_different_ports_although_nothing_listens() {
        let mut processes = [Reserved::new(), Reserved::new()];
        let calls = 3 * usize::from(BLOCK_LEN);
        let ports: BTreeSet<_> = (0..calls).map(|call| processes[call % 2].free_address().unwrap()).collect();
        assert_eq!(ports.len(), calls);
    }
}
