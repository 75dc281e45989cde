//! What a node answers its peers before it belongs to a cluster.

use std::{convert::Infallible, net::TcpListener};

use proto::peer::{
    Empty, Introduction,
    roster_service_server::{RosterService, RosterServiceServer},
};
use tls::Tls;
use tonic::{Request, Response, Status, transport::Server};

use super::service::accept;

struct Newcomer;

#[tonic::async_trait]
impl RosterService for Newcomer {
    async fn introduce(&self, _: Request<Empty>) -> Result<Response<Introduction>, Status> {
        Ok(Response::new(Introduction::default()))
    }
}

/// Tells peers that this node belongs to no cluster, until the future is dropped. They could not tell otherwise whether
/// it is new, or has data and is slow to start.
pub async fn answer_as_new(listener: &TcpListener, tls: Option<Tls>) -> Infallible {
    let serve = async {
        let listener = listener.try_clone()?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let router = Server::builder().add_service(RosterServiceServer::new(Newcomer));
        accept(router, listener, tls).await
    };
    if let Err(error) = serve.await {
        tracing::error!(%error, "cannot tell peers that this node is new");
    }
    std::future::pending().await
}
