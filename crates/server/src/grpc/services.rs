//! Admits calls, and routes them to their services.

use std::{net::IpAddr, sync::Arc, time::Duration};

use axum::http::{Extensions, header::AUTHORIZATION};
use proto::api::{
    self, memory_service_server::MemoryServiceServer, schedule_service_server::ScheduleServiceServer,
    session_service_server::SessionServiceServer, worker_service_server::WorkerServiceServer,
};
use tonic::{
    Status,
    server::NamedService,
    service::Routes,
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};
use tonic_health::{ServingStatus, server::HealthReporter};
use tower::ServiceExt as _;

use super::{HttpRequest, HttpResponse, Service};
use crate::{app::App, http, partner};

/// How often the reported health status is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum size of a request to the services that need no token: health and reflection.
const PUBLIC_MESSAGE_BYTES_MAX: usize = 4 << 10;

/// All services: sessions, agent memory, schedules, workers, health, reflection.
pub(super) struct Services {
    pub(super) app: Arc<App>,
    /// Gets most calls, so it bypasses the router, which copies the path and boxes both bodies of each call.
    sessions: SessionServiceServer<Service>,
    others: Routes,
}

impl Services {
    pub(super) fn new(app: &Arc<App>) -> Result<Self, String> {
        let (reporter, health) = tonic_health::server::health_reporter();
        tokio::spawn(report_health(Arc::clone(app), reporter));
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(api::DESCRIPTORS)
            .build_v1()
            .map_err(|error| error.to_string())?;
        let sessions = SessionServiceServer::new(Service { app: Arc::clone(app) });
        let others = Routes::new(MemoryServiceServer::new(Service { app: Arc::clone(app) }))
            .add_service(ScheduleServiceServer::new(Service { app: Arc::clone(app) }))
            .add_service(WorkerServiceServer::new(Service { app: Arc::clone(app) }))
            .add_service(partner::server(Arc::clone(app)))
            .add_service(partner::witness(Arc::clone(app)))
            .add_service(health.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX))
            .add_service(reflection.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX));
        Ok(Self { app: Arc::clone(app), sessions, others: others.prepare() })
    }

    /// Checks the token of a tenant's call before its message is buffered. Applies the rate limits of address and
    /// tenant, and reports their state. The services for other clusters check their tokens themselves.
    pub(super) async fn call(&self, request: HttpRequest) -> HttpResponse {
        let app = &self.app;
        let (refusal, buckets) = if request.uri().path().starts_with("/orchestra.v1.") {
            if let Err(refusal) = http::refuse_region(request.headers()) {
                return Status::from(refusal).into_http();
            }
            let token = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
            let tenant = http::tenant(app, token);
            let buckets = app.limits.take(client_address(request.extensions()), tenant.as_deref().ok());
            (buckets.refusal().or_else(|| tenant.err()), Some(buckets))
        } else {
            (None, None)
        };
        let Ok(mut response) = match refusal {
            Some(refusal) => Ok(Status::from(refusal).into_http()),
            None if request.uri().path().starts_with("/orchestra.v1.SessionService/") => {
                self.sessions.clone().oneshot(request).await
            }
            None => Box::pin(self.others.clone().oneshot(request)).await,
        };
        if let Some(buckets) = buckets {
            buckets.add_headers(response.headers_mut());
        }
        response
    }
}

pub(super) fn client_address(connection: &Extensions) -> Option<IpAddr> {
    let plain = connection.get::<TcpConnectInfo>();
    let info = plain.or_else(|| connection.get::<TlsConnectInfo<TcpConnectInfo>>().map(|of| of.get_ref()));
    info.and_then(TcpConnectInfo::remote_addr).map(|address| address.ip())
}

/// Reports the status of `/health/ready` to the gRPC health service until the node stops.
async fn report_health(app: Arc<App>, reporter: HealthReporter) {
    let mut stopping = app.stopping.clone();
    let mut tick = tokio::time::interval(HEALTH_INTERVAL);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let ready = app.sessions.not_ready().is_empty();
        let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        // The empty name stands for the server as a whole.
        let names = [
            "",
            <SessionServiceServer<Service> as NamedService>::NAME,
            <MemoryServiceServer<Service> as NamedService>::NAME,
            <ScheduleServiceServer<Service> as NamedService>::NAME,
            <WorkerServiceServer<Service> as NamedService>::NAME,
        ];
        for name in names {
            reporter.set_service_status(name, status).await;
        }
    }
}
