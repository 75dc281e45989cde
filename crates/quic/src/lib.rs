//! Byte streams over QUIC (RFC 9000), for gRPC between clusters that are far apart.
//!
//! A lost packet delays only what came after it in the same stream. So whoever sends several independent things, such
//! as the entries of several shards, opens a stream for each.
//!
//! - **Invariant:** a stream is encrypted, and its server has presented a certificate for its name.
//! - A connection has one stream. Congestion control works by connection, so on a lossy link several of them also get
//!   more through.
//! - **Not here:** authorization. The servers ask for tokens.

mod client;
mod congestion;
mod losses;
mod server;
mod window;

use std::{
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use quinn::{
    AckFrequencyConfig, Connection, RecvStream, SendStream, TransportConfig, VarInt, congestion::CubicConfig,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Join, ReadBuf},
    time::timeout,
};
use tonic::transport::server::{Connected, TcpConnectInfo};

use congestion::DelayConfig;
use losses::Reported;

pub use client::Connector;
pub use losses::Losses;
pub use server::listen;

/// A connection that is silent for this long is broken.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const KEEPALIVE: Duration = Duration::from_secs(1);
/// How long the last bytes of a stream may take to arrive.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How much may be on its way in a stream: 8 MiB are 800 Mbit/s over 80 ms.
const WINDOW: u32 = 8 << 20;
/// Number of later packets that must arrive before one counts as lost. Networks that balance load over several ways
/// change the order of more than the three packets of RFC 9002, and each of them would slow the connection down.
const REORDERED_MAX: u32 = 64;
/// How long the other end may hold back an acknowledgement. A sender allows for that before it repeats the last packet
/// of an entry, so the default of 25 ms would add to the lag of a standby (RFC 9002, 6.2.1).
const ACK_DELAY_MAX: Duration = Duration::from_millis(2);

/// How a sender finds out how much a network can carry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Congestion {
    /// Adjusts to how long packets wait in queues. Fills a link but not its queues, although up to 2 % of the packets
    /// may be lost. Yields most of the link to connections that do fill them.
    #[default]
    Delay,
    /// RFC 9438: sends less whenever packets are lost.
    Cubic,
}

fn transport(congestion: Congestion) -> Arc<TransportConfig> {
    let (mut transport, mut acks) = (TransportConfig::default(), AckFrequencyConfig::default());
    acks.max_ack_delay(Some(ACK_DELAY_MAX));
    transport
        .ack_frequency_config(Some(acks))
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .max_idle_timeout(SILENCE_MAX.try_into().ok())
        .keep_alive_interval(Some(KEEPALIVE))
        .stream_receive_window(VarInt::from_u32(WINDOW))
        .receive_window(VarInt::from_u32(WINDOW))
        .send_window(WINDOW.into())
        .packet_threshold(REORDERED_MAX);
    match congestion {
        Congestion::Cubic => transport.congestion_controller_factory(Arc::new(CubicConfig::default())),
        Congestion::Delay => transport.congestion_controller_factory(Arc::new(DelayConfig)),
    };
    Arc::new(transport)
}

/// A stream of bytes in both directions. Dropping it closes its connection, and loses what is still on its way.
pub struct Stream {
    io: Join<RecvStream, SendStream>,
    connection: Connection,
    /// At a server.
    losses: Option<(Arc<Losses>, Reported)>,
    /// Ends once the other end has everything.
    shutdown: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Stream {
    fn new(
        connection: Connection,
        (send, receive): (SendStream, RecvStream),
        losses: Option<Arc<Losses>>,
    ) -> Self {
        let losses = losses.map(|losses| (losses, Reported::default()));
        Self { io: tokio::io::join(receive, send), connection, losses, shutdown: None }
    }

    /// The address of the other end.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.connection.remote_address()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { io, connection, losses, .. } = &mut *self;
        if let Some((losses, reported)) = losses {
            reported.update(connection, losses);
        }
        Pin::new(io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, shutdown, .. } = &mut *self;
        let shutdown = shutdown.get_or_insert_with(|| {
            // Fails if it has been finished.
            let _ = io.writer_mut().finish();
            let received = io.writer().stopped();
            Box::pin(async move { drop(timeout(SHUTDOWN_TIMEOUT, received).await) })
        });
        shutdown.as_mut().poll(context).map(Ok)
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("peer", &self.peer()).finish_non_exhaustive()
    }
}

impl Connected for Stream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: None, remote_addr: Some(self.peer()) }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use tls::{Files, Tls, dev_certificates};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio_stream::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn streams_lead_to_a_server_with_a_certificate_for_its_name() {
        let temp = tempfile::tempdir().unwrap();
        let files = dev_certificates(temp.path(), &["127.0.0.1".into()], Duration::from_secs(3_600)).unwrap();
        let tls = Tls::load(Files { cert: files.cert, key: files.key, ca: files.ca.clone() }).unwrap();
        let any = "127.0.0.1:0".parse().unwrap();
        let (address, streams) = listen(any, tls, Congestion::Delay, Arc::default()).unwrap();
        let echo = tokio::spawn(async move {
            let mut streams = std::pin::pin!(streams);
            let mut stream = streams.next().await.unwrap().unwrap();
            let mut bytes = vec![0; 1 << 20];
            stream.read_exact(&mut bytes).await.unwrap();
            stream.write_all(&bytes).await.unwrap();
            // Until the client closes the connection.
            let _ = stream.read_u8().await;
        });
        let connector = Connector::new(Some(&files.ca), Congestion::Cubic).unwrap();
        let mut stream = connector.connect("127.0.0.1", address.port()).await.unwrap();
        let sent = vec![7; 1 << 20];
        stream.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(sent, received);

        let other_name = connector.connect("localhost", address.port()).await.unwrap_err();
        assert!(other_name.to_string().contains("certificate"), "{other_name}");
        let other_authority = Connector::new(None, Congestion::Cubic).unwrap();
        let refused = other_authority.connect("127.0.0.1", address.port()).await.unwrap_err();
        assert!(refused.to_string().contains("certificate"), "{refused}");
        stream.shutdown().await.unwrap();
        drop(stream);
        echo.await.unwrap();
    }
}
