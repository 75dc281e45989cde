//! TLS for the vendor, with a certificate from an authority of its own.

use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use axum::serve::Listener;
use testkit::Authority;
use tokio::{net::TcpStream, task::JoinSet};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    },
    server::TlsStream,
};

/// Issues a certificate for loopback. `directory` is that of the authority. The acceptor offers no HTTP/2, so all
/// clients use HTTP/1.1.
pub(super) fn acceptor(authority: &Authority, directory: &Path) -> anyhow::Result<TlsAcceptor> {
    authority.issue(0, Duration::from_hours(24))?;
    let certificate = CertificateDer::from_pem_file(directory.join("node-0.pem"))?;
    let key = PrivateKeyDer::from_pem_file(directory.join("node-0.key"))?;
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Runs handshakes concurrently, so that a busy client holds up no other.
pub(super) struct TlsListener<L> {
    tcp: L,
    acceptor: TlsAcceptor,
    handshakes: JoinSet<io::Result<(TlsStream<TcpStream>, SocketAddr)>>,
}

impl<L> TlsListener<L> {
    pub(super) fn new(tcp: L, acceptor: TlsAcceptor) -> Self {
        Self { tcp, acceptor, handshakes: JoinSet::new() }
    }
}

impl<L: Listener<Io = TcpStream, Addr = SocketAddr>> Listener for TlsListener<L> {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            tokio::select! {
                (stream, address) = self.tcp.accept() => {
                    let handshake = self.acceptor.accept(stream);
                    self.handshakes.spawn(async move { handshake.await.map(|stream| (stream, address)) });
                }
                Some(ended) = self.handshakes.join_next() => {
                    // The client reports a handshake that has failed.
                    if let Ok(Ok(connection)) = ended {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.tcp.local_addr()
    }
}
