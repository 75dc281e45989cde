//! Accepts TCP connections, with or without TLS, as long as they leave the process files for its own work.

use std::{
    io,
    net::SocketAddr,
    os::fd::{AsFd as _, AsRawFd as _, OwnedFd},
    time::Duration,
};

use axum::serve::Listener;
use futures_util::{FutureExt as _, Stream, stream};
use rustix::process::{Resource, getrlimit};
use tokio::{
    net::{TcpListener, TcpStream},
    time::{Instant, sleep},
};

use crate::{Refuse, Tls, shedding::Shedding};

/// Pause after an accept has failed for a lack of files or memory.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of connections that are taken from the kernel's queue when the port closes.
const QUEUED_MAX: usize = 1_024;
/// Minimum interval between the log lines of a listener.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Who may connect to a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// Nodes of the cluster. With TLS, they must present a certificate signed by its authority.
    Peers,
    /// Any client.
    Clients,
}

impl ListenerKind {
    /// Whether a new connection leaves enough of a limit of files for tables and outgoing calls. Peers may use more, so
    /// that clients cannot keep them out. Both may use over 80 %, so that the alert on open files comes first.
    ///
    /// The system hands out the lowest free descriptor, so all below that of the connection are in use.
    fn admits(self, descriptor: u64, limit: u64) -> bool {
        let kept = match self {
            Self::Peers => limit / 12,
            Self::Clients => limit / 6,
        };
        descriptor < limit - kept
    }
}

/// A listener that can stop without dropping clients that already count as connected.
pub trait Port: Listener<Addr = SocketAddr> {
    /// Closes the port, and yields the connections that were on their way. Their clients may have sent a request.
    fn close(self) -> impl Stream<Item = (Self::Io, SocketAddr)> + Send;
}

/// A TCP listener for axum and tonic. It refuses a new connection if files are short.
#[derive(Debug)]
pub struct Sockets {
    listener: TcpListener,
    pub(crate) kind: ListenerKind,
    logged: Option<Instant>,
    /// Without it, a refused connection is closed at once.
    shedding: Option<Shedding>,
    /// A descriptor that is given up to accept a connection when the process has no other.
    reserve: Option<OwnedFd>,
}

impl Sockets {
    /// Wraps a listener.
    #[must_use]
    pub fn new(listener: TcpListener, kind: ListenerKind) -> Self {
        Self { listener, kind, logged: None, shedding: None, reserve: None }
    }

    /// Tells refused clients the reason, after a handshake if there are certificates.
    #[must_use]
    pub fn refusing_with(self, refuse: Refuse, tls: Option<Tls>) -> Self {
        Self { shedding: Some(Shedding::new(refuse, tls)), ..self }
    }

    /// Turns the listener into a stream of connections, for tonic.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<TcpStream>> + Send + 'static {
        stream::unfold(self, |mut sockets| async move { Some((Ok(sockets.accept().await.0), sockets)) })
    }

    /// Takes a descriptor into reserve if one is wanted. Returns false if there is none.
    fn restock(&mut self) -> bool {
        if self.shedding.is_some() && self.reserve.is_none() {
            self.reserve = self.listener.as_fd().try_clone_to_owned().ok();
            return self.reserve.is_some();
        }
        true
    }

    /// Accepts a waiting connection in place of the reserve. It does not wait, or other work would take the descriptor.
    fn accept_with_reserve(&mut self) -> Option<(TcpStream, SocketAddr)> {
        drop(self.reserve.take()?);
        let accepted = self.listener.accept().now_or_never().and_then(Result::ok);
        self.restock();
        accepted
    }

    fn warn(&mut self, reason: &str) {
        if self.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged = Some(Instant::now());
            tracing::warn!(listener = ?self.listener.local_addr().ok(), reason, "refusing connections");
        }
    }
}

impl Listener for Sockets {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            self.restock();
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => {
                    self.warn(&error.to_string());
                    let Some(accepted) = self.accept_with_reserve() else {
                        sleep(RETRY_PAUSE).await;
                        continue;
                    };
                    accepted
                }
            };
            // Read every time, because the limit of a running process can be changed.
            let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            if self.restock() && self.kind.admits(stream.as_raw_fd().unsigned_abs().into(), limit) {
                // Otherwise, a small response waits 40 ms to fill a packet. A closed stream fails on its first read.
                let _ = stream.set_nodelay(true);
                return (stream, from);
            }
            self.warn(&format!("the rest of the limit of {limit} open files is kept for storage and calls"));
            if let Some(shedding) = &mut self.shedding {
                shedding.shed(stream, limit).await;
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Port for Sockets {
    fn close(mut self) -> impl Stream<Item = (TcpStream, SocketAddr)> + Send {
        let queued = std::iter::from_fn(|| self.accept().now_or_never());
        stream::iter(queued.take(QUEUED_MAX).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_for_peers_and_peers_for_storage() {
        let admitted = |kind: ListenerKind| (0..512).filter(|file| kind.admits(*file, 512)).count();
        assert_eq!([ListenerKind::Clients, ListenerKind::Peers].map(admitted), [427, 470]);
    }
}
