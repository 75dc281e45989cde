//! Serves the ports of a node.

use std::{io, net::TcpListener as StdListener, sync::Arc, time::Duration};

use edge::{
    accept::{self, Gate},
    listeners::ListenError,
};
use futures_util::{Stream, StreamExt as _, future::Either, stream};
use gateway::{Gateway, grpc, http};
use tls::{Incoming, ListenerKind, Sockets, Tls};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use crate::{Config, error::StartError};

/// How long the gRPC port is closed before clients are told to leave. They connect again at once, and a connection
/// that the port still accepted would lose its first call.
const GOAWAY_DELAY: Duration = Duration::from_millis(50);

/// Listens for QUIC connections of the partner, and counts their packets.
pub(super) fn listen_quic(
    config: &Config,
    tls: Option<&Tls>,
) -> Result<
    (Option<impl Stream<Item = io::Result<quic::Stream>> + Send + use<>>, Arc<quic::Losses>),
    StartError,
> {
    let losses = Arc::default();
    let Some(partner) = &config.partner else { return Ok((None, losses)) };
    let own = partner.quic_files().map(Tls::load).transpose()?;
    let Some((address, tls)) = partner.listen.zip(own.as_ref().or(tls)) else { return Ok((None, losses)) };
    let congestion = partner.congestion.unwrap_or_default().into();
    let streams = quic::listen(address, tls.clone(), congestion, Arc::clone(&losses));
    let (_, streams) = streams.map_err(|source| ListenError { what: "partner", address, source })?;
    // A certificate of its own is reloaded for as long as the listener exists. The node does that for `[tls]`.
    let reloading = own.map(|own| AbortOnDropHandle::new(tokio::spawn(own.watch())));
    let streams = streams.inspect(move |_| {
        let _held = &reloading;
    });
    Ok((Some(streams), losses))
}

pub(super) fn into_tokio(listener: StdListener) -> Result<TcpListener, StartError> {
    Ok(TcpListener::from_std(listener).map_err(consensus::Error::from)?)
}

pub(super) fn incoming(listener: TcpListener, tls: Tls) -> Result<Incoming, StartError> {
    Ok(Incoming::new(listener, tls, ListenerKind::Clients).map_err(consensus::Error::from)?)
}

pub(super) fn serve_grpc(
    listener: StdListener,
    tls: Option<Tls>,
    gate: Arc<Gate>,
    gateway: Arc<Gateway>,
) -> Result<JoinHandle<()>, StartError> {
    let (stopping, listener) = (gateway.stopping.clone(), into_tokio(listener)?);
    let incoming = match tls {
        None => {
            let plain = Sockets::new(listener, ListenerKind::Clients).into_stream();
            Either::Left(accept::gated(plain, gate))
        }
        Some(tls) => Either::Right(accept::gated(incoming(listener, tls)?.into_stream(), gate)),
    };
    let routes = http::routes(Arc::clone(&gateway));
    Ok(tokio::spawn(async move {
        let closing = until_stopping(stopping.clone());
        let stopped = async move {
            until_stopping(stopping).await;
            tokio::time::sleep(GOAWAY_DELAY).await;
        };
        let served = match incoming {
            Either::Left(incoming) => {
                grpc::serve(gateway, routes, close_after(incoming, closing), stopped).await
            }
            Either::Right(incoming) => {
                grpc::serve(gateway, routes, close_after(incoming, closing), stopped).await
            }
        };
        if let Err(error) = served {
            tracing::error!(%error, "gRPC server failed");
        }
    }))
}

async fn until_stopping(mut stopping: watch::Receiver<bool>) {
    // An error means that the sender was dropped: the node has stopped.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

/// Drops a listener once `closing` completes. Tonic would keep it open, without serving it, until its last call ends.
fn close_after<S: Stream>(incoming: S, closing: impl Future<Output = ()>) -> impl Stream<Item = S::Item> {
    // A chain drops its first stream when that ends.
    incoming.take_until(closing).chain(stream::pending())
}
