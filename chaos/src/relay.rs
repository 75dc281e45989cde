//! A TCP relay that can be cut, which needs no root. Pausing a node would not do instead: its sockets still receive.

use std::net::SocketAddr;

use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

/// The way on which others reach a node. Dropping it closes its connections.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    is_cut: watch::Sender<bool>,
    _listener: JoinSet<()>,
}

impl Relay {
    pub(crate) async fn start(target: SocketAddr) -> anyhow::Result<Self> {
        let address = testkit::free_address()?;
        let ((is_cut, receiver), mut listener) = (watch::channel(false), JoinSet::new());
        listener.spawn(accept(TcpListener::bind(address).await?, target, receiver));
        Ok(Self { address, is_cut, _listener: listener })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// While the relay is cut, it closes every connection.
    pub(crate) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, is_cut: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let mut is_cut = is_cut.clone();
        connections.spawn(async move {
            let cut = async { is_cut.wait_for(|is_cut| *is_cut).await.is_ok() };
            tokio::select! {
                biased;
                _ = cut => {}
                // Both ends see an error as a closed connection.
                _ = forward(client, target) => {}
            }
        });
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    let mut node = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop)
}
