//! Accepts TLS connections. Handshakes run concurrently.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::serve::Listener;
use tokio::{
    net::TcpListener,
    sync::{Semaphore, mpsc},
    task::AbortHandle,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

use crate::{Connection, ListenerKind, Port, Sockets, Tls};

/// Timeout of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent handshakes. Further connections wait in the kernel's accept queue.
const HANDSHAKES_MAX: usize = 256;
const QUEUE_LEN: usize = 64;

/// A TLS listener for axum and tonic.
#[derive(Debug)]
pub struct Incoming {
    address: SocketAddr,
    streams: mpsc::Receiver<(Connection, SocketAddr)>,
    task: AbortHandle,
}

impl Incoming {
    /// Starts to accept connections. Must be called within a Tokio runtime.
    ///
    /// # Errors
    ///
    /// The listener has no address.
    pub fn new(listener: TcpListener, tls: Tls, kind: ListenerKind) -> io::Result<Self> {
        Self::from_sockets(Sockets::new(listener, kind), tls)
    }

    /// Like [`Incoming::new`], for a listener that is wrapped already.
    ///
    /// # Errors
    ///
    /// The listener has no address.
    pub fn from_sockets(sockets: Sockets, tls: Tls) -> io::Result<Self> {
        let address = sockets.local_addr()?;
        let (sender, streams) = mpsc::channel(QUEUE_LEN);
        let task = tokio::spawn(accept(sockets, tls, sender)).abort_handle();
        Ok(Self { address, streams, task })
    }

    /// Turns the listener into a stream of connections, for tonic.
    pub fn into_stream(self) -> impl tokio_stream::Stream<Item = io::Result<Connection>> + Send + 'static {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut incoming = self;
            loop {
                let accepted = tokio::select! {
                    accepted = incoming.streams.recv() => accepted,
                    // The port closes with the stream. Otherwise it would accept a connection that nobody serves.
                    () = sender.closed() => None,
                };
                let Some((stream, _)) = accepted else { return };
                if sender.send(Ok(stream)).await.is_err() {
                    return;
                }
            }
        });
        tokio_stream::wrappers::ReceiverStream::new(receiver)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Listener for Incoming {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        match self.streams.recv().await {
            Some(connection) => connection,
            // The accept task ends only when this listener is dropped.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Port for Incoming {
    /// In TLS 1.3 a client sends its request before the server has finished the handshake.
    fn close(mut self) -> impl tokio_stream::Stream<Item = (Connection, SocketAddr)> + Send {
        self.task.abort();
        // Each handshake holds a sender, so the channel ends with the last of them.
        futures_util::stream::poll_fn(move |context| self.streams.poll_recv(context))
    }
}

async fn accept(mut sockets: Sockets, tls: Tls, sender: mpsc::Sender<(Connection, SocketAddr)>) {
    let (kind, permits) = (sockets.kind, Arc::new(Semaphore::new(HANDSHAKES_MAX)));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let (stream, from) = sockets.accept().await;
        // Subscribe first, so that a revocation during the handshake is not missed.
        let changes = (kind == ListenerKind::Clients || tls.options.crl.is_some()).then(|| tls.changes());
        let material = tls.current();
        let config = match kind {
            ListenerKind::Peers => Arc::clone(&material.peers),
            ListenerKind::Clients => material.clients(),
        };
        let (acceptor, sender) = (TlsAcceptor::from(config), sender.clone());
        tokio::spawn(async move {
            match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
                Ok(Ok(stream)) => {
                    drop(permit);
                    // Fails only if the listener was dropped.
                    let _ = sender.send((Connection::new(stream, from, kind, changes), from)).await;
                }
                Ok(Err(error)) => tracing::info!(%from, %error, "TLS handshake failed"),
                Err(_) => tracing::info!(%from, "TLS handshake timed out"),
            }
        });
    }
}
