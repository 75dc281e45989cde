//! Accepts streams.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use quinn::{Endpoint, Incoming, ServerConfig, crypto::rustls::QuicServerConfig};
use tls::Tls;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{Stream as Streams, wrappers::ReceiverStream};

use crate::{Congestion, Losses, Stream, transport};

/// Timeout from the first packet of a connection to the first bytes of its stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of connections that are being opened. Further ones are refused.
const OPENING_MAX: usize = 1_024;
/// Maximum number of concurrent handshakes of one client, so that it cannot keep others away.
const OPENING_PER_CLIENT: usize = 64;

/// Listens on a UDP address. Must be called within a Tokio runtime. Returns the actual address, as the system may have
/// chosen the port, and the streams that clients open. `losses` counts their packets.
///
/// # Errors
///
/// The address is in use, or the certificates do not work with QUIC, which needs TLS 1.3.
pub fn listen(
    address: SocketAddr,
    tls: Tls,
    congestion: Congestion,
    losses: Arc<Losses>,
) -> io::Result<(SocketAddr, impl Streams<Item = io::Result<Stream>> + Send + 'static)> {
    let endpoint = Endpoint::server(config(&tls, congestion)?, address)?;
    let address = endpoint.local_addr()?;
    let (streams, opened) = mpsc::channel(OPENING_MAX);
    let opening = Arc::<Mutex<HashMap<IpAddr, usize>>>::default();
    tokio::spawn(async move {
        while let Some(incoming) = tokio::select! {
            incoming = endpoint.accept() => incoming,
            () = streams.closed() => None,
        } {
            // Whoever gives a false address as its own never gets further.
            if !incoming.remote_address_validated() {
                // Fails only if the client has done this before.
                let _ = incoming.retry();
                continue;
            }
            let from = incoming.remote_address();
            let place = Place::new(&opening, from.ip()).zip(streams.clone().try_reserve_owned().ok());
            let Some((place, slot)) = place else {
                incoming.refuse();
                continue;
            };
            // Certificates may have changed.
            let (config, losses) = (config(&tls, congestion), Arc::clone(&losses));
            tokio::spawn(async move {
                let opened = timeout(OPEN_TIMEOUT, open(incoming, config, losses)).await;
                drop(place);
                match opened {
                    Ok(Ok(stream)) => drop(slot.send(Ok(stream))),
                    Ok(Err(error)) => tracing::info!(%from, %error, "QUIC connection failed"),
                    Err(_) => tracing::info!(%from, "QUIC connection timed out"),
                }
            });
        }
    });
    Ok((address, ReceiverStream::new(opened)))
}

/// Counts a connection of a client that is being opened.
struct Place {
    opening: Arc<Mutex<HashMap<IpAddr, usize>>>,
    client: IpAddr,
}

impl Place {
    fn new(opening: &Arc<Mutex<HashMap<IpAddr, usize>>>, client: IpAddr) -> Option<Self> {
        let mut counts = opening.lock();
        let count = counts.entry(client).or_default();
        if *count >= OPENING_PER_CLIENT {
            return None;
        }
        *count += 1;
        Some(Self { opening: Arc::clone(opening), client })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut counts = self.opening.lock();
        if let Some(count) = counts.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.client);
            }
        }
    }
}

async fn open(
    incoming: Incoming,
    config: io::Result<ServerConfig>,
    losses: Arc<Losses>,
) -> io::Result<Stream> {
    let connection = incoming.accept_with(Arc::new(config?))?.await?;
    let stream = connection.accept_bi().await?;
    Ok(Stream::new(connection, stream, Some(losses)))
}

fn config(tls: &Tls, congestion: Congestion) -> io::Result<ServerConfig> {
    let crypto = QuicServerConfig::try_from(tls.current().clients()).map_err(io::Error::other)?;
    let mut config = ServerConfig::with_crypto(Arc::new(crypto));
    config.transport_config(transport(congestion));
    Ok(config)
}
