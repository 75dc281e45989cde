//! Binds the ports of a node or a router, and serves them.

use std::{
    io,
    net::{SocketAddr, TcpListener as StdListener},
    sync::Arc,
    time::Duration,
};

use axum::serve::ListenerExt as _;
use futures_util::{Stream, future::Either};
use tls::{Incoming, ListenerKind, Tls};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle, time::Instant};
use tonic::transport::server::TcpIncoming;

use super::StartError;
use crate::{
    Config,
    accept::{self, Gate},
    app::App,
    grpc,
};

/// How long a port may stay in use. If a node is killed while it starts a child process, the child holds the node's
/// ports and the lock of its data directory until it completes `exec`. The node may have been restarted by then.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Binds an address. Also returns the actual address, as the system may have chosen the port.
pub(crate) async fn listen(
    what: &'static str,
    address: SocketAddr,
) -> Result<(StdListener, SocketAddr), StartError> {
    let failed = |source| StartError::Listen { what, address, source };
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

/// Listens for QUIC connections of the partner, and counts their packets.
pub(super) fn listen_quic(
    config: &Config,
    tls: Option<&Tls>,
) -> Result<
    (Option<impl Stream<Item = io::Result<quic::Stream>> + Send + use<>>, Arc<quic::Losses>),
    StartError,
> {
    let losses = Arc::default();
    let Some((partner, tls)) = config.partner.as_ref().zip(tls) else { return Ok((None, losses)) };
    let Some(address) = partner.listen else { return Ok((None, losses)) };
    let congestion = partner.congestion.unwrap_or_default().into();
    let streams = quic::listen(address, tls.clone(), congestion, Arc::clone(&losses));
    let failed = |source| StartError::Listen { what: "partner", address, source };
    streams.map(|(_, streams)| (Some(streams), losses)).map_err(failed)
}

pub(super) fn into_tokio(listener: StdListener) -> Result<TcpListener, StartError> {
    Ok(TcpListener::from_std(listener).map_err(consensus::Error::from)?)
}

pub(super) fn incoming(listener: TcpListener, tls: Tls) -> Result<Incoming, StartError> {
    Ok(Incoming::new(listener, tls, ListenerKind::Clients).map_err(consensus::Error::from)?)
}

/// Serves HTTP until the process stops, with TLS if there are certificates.
pub(crate) fn serve_http(
    listener: StdListener,
    tls: Option<Tls>,
    gate: Arc<Gate>,
    routes: axum::Router,
    stopping: watch::Receiver<bool>,
) -> Result<JoinHandle<()>, StartError> {
    let listener = into_tokio(listener)?;
    if let Some(tls) = tls {
        return Ok(tokio::spawn(accept::serve(incoming(listener, tls)?, gate, routes, stopping)));
    }
    // Without `TCP_NODELAY`, each small response would be delayed by 40 ms to fill a packet.
    let listener = listener.tap_io(|stream| {
        // A stream that is already closed fails on its first read.
        let _ = stream.set_nodelay(true);
    });
    Ok(tokio::spawn(accept::serve(listener, gate, routes, stopping)))
}

pub(super) fn serve_grpc(
    listener: StdListener,
    tls: Option<Tls>,
    app: Arc<App>,
    mut stopping: watch::Receiver<bool>,
) -> Result<JoinHandle<()>, StartError> {
    let (gate, listener) = (Arc::clone(&app.gates[1]), into_tokio(listener)?);
    let incoming = match tls {
        None => {
            let plain = TcpIncoming::from(listener).with_nodelay(Some(true));
            Either::Left(accept::gated(plain, gate))
        }
        Some(tls) => Either::Right(accept::gated(incoming(listener, tls)?.into_stream(), gate)),
    };
    Ok(tokio::spawn(async move {
        let stopped = async move {
            let _ = stopping.wait_for(|stopping| *stopping).await;
        };
        let served = match incoming {
            Either::Left(incoming) => grpc::serve(app, incoming, stopped).await,
            Either::Right(incoming) => grpc::serve(app, incoming, stopped).await,
        };
        if let Err(error) = served {
            tracing::error!(%error, "gRPC server failed");
        }
    }))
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
