//! Tells a client for which there is no file why it is refused. A few connections are kept a moment for that.

use std::{collections::VecDeque, pin::Pin, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::JoinHandle,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsAcceptor;

use crate::Tls;

/// Refused connections that are open at once. They take files that are kept for storage.
const OPEN_MAX: usize = 4;
/// How long one may stay open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one may keep a newer one waiting, so that idle connections cannot keep a probe out.
const GRACE: Duration = Duration::from_millis(10);

/// A connection, with or without TLS.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Refuses a connection in the protocol of its listener, given the limit of open files.
pub type Refuse = fn(Box<dyn Duplex>, u64) -> Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Debug)]
pub(crate) struct Shedding {
    refuse: Refuse,
    tls: Option<Tls>,
    /// The oldest first, each with the end of its grace.
    open: VecDeque<(Instant, JoinHandle<()>)>,
}

impl Shedding {
    pub(crate) fn new(refuse: Refuse, tls: Option<Tls>) -> Self {
        Self { refuse, tls, open: VecDeque::new() }
    }

    pub(crate) async fn shed(&mut self, stream: TcpStream, limit: u64) {
        self.open.retain(|(_, task)| !task.is_finished());
        if self.open.len() >= OPEN_MAX
            && let Some((grace, mut oldest)) = self.open.pop_front()
            && timeout_at(grace, &mut oldest).await.is_err()
        {
            oldest.abort();
            // Only then is its file free.
            let _ = oldest.await;
        }
        let acceptor = self.tls.as_ref().map(|tls| TlsAcceptor::from(tls.current().clients()));
        let refused = timeout(OPEN_TIMEOUT, answer(stream, acceptor, self.refuse, limit));
        let task = tokio::spawn(async move {
            let _ = refused.await;
        });
        self.open.push_back((Instant::now() + GRACE, task));
    }
}

async fn answer(stream: TcpStream, acceptor: Option<TlsAcceptor>, refuse: Refuse, limit: u64) {
    let Some(acceptor) = acceptor else { return refuse(Box::new(stream), limit).await };
    if let Ok(stream) = acceptor.accept(stream).await {
        refuse(Box::new(stream), limit).await;
    }
}
