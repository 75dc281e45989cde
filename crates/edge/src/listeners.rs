//! Binds the ports of a node or a router, and serves them.

use std::{
    io,
    net::{SocketAddr, TcpListener as StdListener},
    sync::Arc,
    time::Duration,
};

use tls::{Incoming, ListenerKind, Sockets, Tls};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::Instant};

use crate::{
    accept::{self, Gate},
    shortage,
};

/// How long a port may stay in use. If a node is killed while it starts a child process, the child holds the node's
/// ports and the lock of its data directory until it completes `exec`. The node may have been restarted by then.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// An address is unavailable.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({what}){}", advice(source))]
pub struct ListenError {
    /// The name of the listener, such as `http`.
    pub what: &'static str,
    /// The address.
    pub address: SocketAddr,
    /// The cause.
    pub source: io::Error,
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; another process listens there, so stop it or choose another address",
        _ => "",
    }
}

/// Binds an address. Also returns the actual address, as the system may have chosen the port.
pub async fn listen(
    what: &'static str,
    address: SocketAddr,
) -> Result<(StdListener, SocketAddr), ListenError> {
    let failed = |source| ListenError { what, address, source };
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    let listener = loop {
        match StdListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            bound => break bound.map_err(failed)?,
        }
    };
    listener.set_nonblocking(true).map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

/// Serves HTTP until the process stops, with TLS if there are certificates.
pub fn serve_http(
    listener: StdListener,
    tls: Option<Tls>,
    gate: Arc<Gate>,
    routes: axum::Router,
    stopping: watch::Receiver<bool>,
) -> io::Result<JoinHandle<()>> {
    let sockets = Sockets::new(TcpListener::from_std(listener)?, ListenerKind::Clients)
        .refusing_with(shortage::refuse, tls.clone());
    if let Some(tls) = tls {
        let incoming = Incoming::from_sockets(sockets, tls)?;
        return Ok(tokio::spawn(accept::serve(incoming, gate, routes, stopping)));
    }
    Ok(tokio::spawn(accept::serve(sockets, gate, routes, stopping)))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_port_in_use_gets_a_second_to_become_free() {
        let holder = StdListener::bind("127.0.0.1:0").unwrap();
        let (address, began) = (holder.local_addr().unwrap(), Instant::now());
        let error = listen("http", address).await.unwrap_err();
        assert!(error.to_string().contains("another process listens there"), "{error}");
        assert_eq!(began.elapsed().as_secs(), 1);

        let mut listening = pin!(listen("http", address));
        tokio::time::timeout(Duration::from_millis(100), &mut listening).await.unwrap_err();
        drop(holder);
        // A process that another test is starting may hold the port a little longer, in real time.
        tokio::time::resume();
        assert_eq!(listening.await.unwrap().1, address);
    }
}
