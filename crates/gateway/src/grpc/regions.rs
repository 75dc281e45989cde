//! Answers the questions of other regions, on the cluster that owns this one's sessions.

use std::sync::Arc;

use consensus::Group;
use mesh::{DETOUR_HEADER, MESSAGE_BYTES_MAX};
use proto::peer::{
    RegionAnswer, RegionQuestion, region_answer, region_question,
    region_service_server::{RegionService, RegionServiceServer},
};
use tonic::{
    Request, Response, Status,
    service::{Interceptor, interceptor::InterceptedService},
};

use super::{Reply, Service};
use crate::state::Gateway;

pub(super) fn server(
    gateway: &Arc<Gateway>,
) -> InterceptedService<RegionServiceServer<Service>, impl Interceptor + Clone + use<>> {
    let server = RegionServiceServer::new(Service { gateway: Arc::clone(gateway) });
    InterceptedService::new(
        server.max_decoding_message_size(MESSAGE_BYTES_MAX),
        regions::admit(gateway.tokens.clone()),
    )
}

#[tonic::async_trait]
impl RegionService for Service {
    async fn ask(&self, request: Request<RegionQuestion>) -> Reply<RegionAnswer> {
        let is_detour = request.metadata().contains_key(DETOUR_HEADER);
        let (gateway, RegionQuestion { region, body }) = (&self.gateway, request.into_inner());
        let own = gateway.node.identity().region.0;
        if region != u32::from(own) {
            return Err(Status::unavailable(format!("a node in [mesh] holds region {own}, not {region}")));
        }
        if !gateway.node.groups().values().all(Group::is_owned) {
            let mesh = gateway.cluster.mesh().filter(|_| is_detour);
            let mesh = mesh.ok_or_else(|| Status::unavailable("this cluster is a standby"))?;
            return mesh.pass_on(RegionQuestion { region, body }).await.map(Response::new);
        }
        let body = match body {
            Some(region_question::Body::Source(question)) => {
                region_answer::Body::Source(gateway.cluster.follower().answer_source(question).await)
            }
            Some(region_question::Body::Names(question)) => region_answer::Body::Names(
                service::answer_names(&gateway.memory, &gateway.schedules, question).await?,
            ),
            Some(region_question::Body::Spend(question)) => {
                region_answer::Body::Spend(gateway.budgets.keys().answer(question).await?)
            }
            None => return Err(Status::unimplemented("the question is of a later release")),
        };
        Ok(Response::new(RegionAnswer { body: Some(body) }))
    }
}
