//! An accepted connection: who is at its other end, and its end once their certificate no longer counts.

use std::{
    future::pending,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::watch,
    time::sleep,
};
use tokio_rustls::{
    rustls::pki_types::{CertificateDer, UnixTime},
    server::TlsStream,
};
use tonic::transport::server::Connected;

use crate::{ListenerKind, Material, names};

/// The certificate of a client, which the handshake has verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The URIs, hosts and addresses in its subjectAltName.
    pub names: Vec<String>,
    /// The SHA-256 of its DER form, in hexadecimal.
    pub fingerprint: String,
    /// Expiry time in seconds since 1970.
    pub expires: i64,
}

impl ClientCertificate {
    fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        let described = names::describe(certificate).ok()?;
        let fingerprint = hex::encode(digest(&SHA256, certificate));
        Some(Self { names: described.names, fingerprint, expires: described.expires })
    }
}

/// The other end of a connection. Each of its requests has this among its extensions.
#[derive(Debug, Clone)]
pub struct Remote {
    /// Its address.
    pub address: SocketAddr,
    /// Its certificate, if it is a client that has presented one.
    pub certificate: Option<Arc<ClientCertificate>>,
}

enum Validity {
    /// Nothing can end the connection.
    Unlimited,
    Until(Pin<Box<dyn Future<Output = ()> + Send>>),
    Ended,
}

/// A connection after its handshake. Reads fail once the certificate of the other end no longer counts.
pub struct Connection {
    stream: TlsStream<TcpStream>,
    remote: Remote,
    validity: Validity,
}

impl Connection {
    /// `changes` has not seen any material after that of the handshake. Without it, the connection is not watched.
    pub(crate) fn new(
        stream: TlsStream<TcpStream>,
        address: SocketAddr,
        kind: ListenerKind,
        changes: Option<watch::Receiver<Arc<Material>>>,
    ) -> Self {
        let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec).unwrap_or_default();
        let leaf = chain.first().filter(|_| kind == ListenerKind::Clients);
        let certificate = leaf.and_then(ClientCertificate::parse).map(Arc::new);
        let expires = certificate.as_ref().map(|certificate| certificate.expires);
        let validity = match changes.filter(|_| !chain.is_empty()) {
            Some(changes) => Validity::Until(Box::pin(async move {
                tokio::select! {
                    () = until_refused(changes, kind, chain) => {}
                    () = until_expired(expires) => {}
                }
            })),
            None => Validity::Unlimited,
        };
        Self { stream, remote: Remote { address, certificate }, validity }
    }

    /// The other end.
    #[must_use]
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// The socket.
    #[must_use]
    pub fn socket(&self) -> &TcpStream {
        self.stream.get_ref().0
    }

    fn has_ended(&mut self, context: &mut Context<'_>) -> bool {
        if let Validity::Until(end) = &mut self.validity
            && end.as_mut().poll(context).is_ready()
        {
            tracing::info!(from = %self.remote.address, "closed a connection whose certificate is no longer valid");
            self.validity = Validity::Ended;
        }
        matches!(self.validity, Validity::Ended)
    }
}

async fn until_refused(
    mut changes: watch::Receiver<Arc<Material>>,
    kind: ListenerKind,
    chain: Vec<CertificateDer<'static>>,
) {
    while changes.changed().await.is_ok() {
        let material = Arc::clone(&changes.borrow_and_update());
        if material.ends(kind, &chain) {
            return;
        }
    }
    pending().await
}

async fn until_expired(expires: Option<i64>) {
    let Some(expires) = expires else { return pending().await };
    let left = u64::try_from(expires).unwrap_or_default().saturating_sub(UnixTime::now().as_secs());
    // A resumed session is not verified again, so its certificate may have expired already.
    if left > 0 {
        sleep(Duration::from_secs(left)).await;
    }
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("remote", &self.remote).finish_non_exhaustive()
    }
}

impl Connected for Connection {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Remote {
        self.remote.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_ended(context) {
            let reason = "the certificate is no longer valid";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
