//! Admits calls, and routes them to their services.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use api::{ApiError, Operation, sizes};
use axum::{
    body::Bytes,
    http::{Extensions, HeaderMap, Response},
};
use edge::{
    accept::{InFlight, Sending},
    responses::{self, Charged},
    upload::{Messages, Pauses, check_message_len},
};
use http_body::Frame;
use proto::api::{
    DESCRIPTORS, memory_service_server::MemoryServiceServer, schedule_service_server::ScheduleServiceServer,
    session_service_server::SessionServiceServer, worker_service_server::WorkerServiceServer,
};
use tonic::{Status, body::Body, server::NamedService, service::Routes, transport::server::TcpConnectInfo};
use tonic_health::{ServingStatus, server::HealthReporter};
use tower::ServiceExt as _;

use super::{
    HttpRequest, Service,
    measure::{MeasuredCall, SESSIONS},
};
use crate::{
    audit::{Protocol, Trail},
    caller::{Ending, WhileValid, authenticate},
    decoding::{self, Account, Metered},
    pipeline::{Admission, is_refusable},
    state::Gateway,
};

/// How often the reported health status is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum size of a request to the services that need no token: health and reflection.
const PUBLIC_MESSAGE_BYTES_MAX: usize = 4 << 10;

/// All services: sessions, agent memory, schedules, workers, health, reflection.
pub(super) struct Services {
    gateway: Arc<Gateway>,
    /// Gets most calls, so it bypasses the router, which copies the path and boxes both bodies of each call.
    sessions: SessionServiceServer<Service>,
    /// The same for the calls that carry a value.
    large_sessions: SessionServiceServer<Service>,
    others: Routes,
    /// The HTTP API, for `CallHttp`.
    http: axum::Router,
}

impl Services {
    pub(super) fn new(gateway: &Arc<Gateway>, http: axum::Router) -> Result<Self, String> {
        let (reporter, health) = tonic_health::server::health_reporter();
        tokio::spawn(report_health(Arc::clone(gateway), reporter));
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .build_v1()
            .map_err(|error| error.to_string())?;
        let sessions = SessionServiceServer::new(Service { gateway: Arc::clone(gateway) });
        let large_sessions = sessions.clone().max_decoding_message_size(sizes::LARGE_BODY_BYTES_MAX);
        let others = Routes::new(MemoryServiceServer::new(Service { gateway: Arc::clone(gateway) }))
            .add_service(ScheduleServiceServer::new(Service { gateway: Arc::clone(gateway) }))
            .add_service(WorkerServiceServer::new(Service { gateway: Arc::clone(gateway) }))
            .add_service(gateway.regions.server())
            .add_service(super::regions::server(gateway))
            .add_service(health.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX))
            .add_service(reflection.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX));
        let others = gateway.regions.with_witness(others).prepare();
        Ok(Self { gateway: Arc::clone(gateway), sessions, large_sessions, others, http })
    }

    /// Admits a call before its message is buffered, runs it and measures it. The services for other clusters have no
    /// rows, and check their tokens themselves.
    pub(super) async fn call(
        &self,
        mut request: HttpRequest,
        in_flight: InFlight,
    ) -> Response<Sending<Charged<Body, Account>>> {
        let gateway = &self.gateway;
        let operation = Operation::from_grpc(request.uri().path());
        let rpc = operation.and_then(Operation::grpc);
        let (headers, connection) = (request.headers(), request.extensions());
        let address = client_address(gateway, connection, headers);
        let caller = authenticate((&gateway.tokens, &gateway.edge), headers, connection, address).await;
        let mut admission = Admission::new(caller, &request, operation, true);
        let admitted = admission.admit(gateway, &mut request, address);
        let mut trail =
            Trail::new(gateway, &request, (Protocol::Grpc, operation), (admission.sender(), address));
        let admitted = match &mut trail {
            Some(trail) if admitted.is_ok() => trail.begin(request.extensions_mut(), None).await,
            _ => admitted,
        };
        let tenant = admission.tenant().unwrap_or_default();
        let measured = MeasuredCall::begin(gateway, tenant, rpc, &mut request);
        let streaming = admission.revocable().filter(|_| operation.is_some_and(is_stream));
        if let Some(caller) = streaming {
            // Both directions: a client that does not read could otherwise go on sending.
            let ending: Ending<Body> = || Err(ApiError::unauthenticated().into());
            request = request.map(|body| Body::new(WhileValid::new(body, &gateway.tokens, caller, ending)));
        }
        if operation == Some(Operation::CallHttp) {
            request.extensions_mut().insert(self.http.clone());
        }
        let carries_value = operation.is_some_and(sizes::carries_value);
        let (account, pause_max) =
            (admission.account(), Duration::from_secs(in_flight.limits().body_seconds));
        let request = request.map(|body| receive(body, operation, &account, pause_max));
        let (admitted, held) = match admitted {
            Ok(()) if operation == Some(Operation::ReadValue) => {
                match Box::pin(responses::reserve_stream(&account, true)).await {
                    Ok(held) => (Ok(()), Some(held)),
                    Err(refusal) => (Err(refusal), None),
                }
            }
            admitted => (admitted, None),
        };
        let Ok(mut response) = match admitted {
            Err(refusal) => Ok(Status::from(refusal).into_http()),
            Ok(()) if rpc.is_some_and(|rpc| rpc.service == SESSIONS) => {
                let sessions = if carries_value { &self.large_sessions } else { &self.sessions };
                decoding::scope(account.clone(), sessions.clone().oneshot(request)).await
            }
            Ok(()) => Box::pin(decoding::scope(account.clone(), self.others.clone().oneshot(request))).await,
        };
        if let Some(caller) = streaming {
            response = response
                .map(|body| Body::new(WhileValid::new(body, &gateway.tokens, caller, refusal_in_trailers)));
        }
        admission.add_headers(response.headers_mut());
        if let Some(trail) = &mut trail {
            trail.end(response.status().as_u16(), response.headers()).await;
        }
        if let Some(measured) = measured {
            measured.end(&response);
        }
        response.map(|body| match operation {
            Some(operation) if is_single_read(operation) => {
                Sending::new(Charged::grpc_read(body, account), in_flight)
            }
            Some(_) => Sending::new(Charged::new(body, account, held), in_flight),
            None => Sending::unlimited(Charged::new(body, account, None), in_flight),
        })
    }
}

/// Limits the pauses of a request, and charges it for its messages.
fn receive(body: Body, operation: Option<Operation>, account: &Account, pause_max: Duration) -> Body {
    let is_stream = matches!(operation, None | Some(Operation::StartSessions | Operation::Work));
    let pauses = Pauses { max: pause_max, is_stream };
    match operation {
        None => Body::new(Messages::new(body, Ok).within(pauses)),
        Some(Operation::StartSessions) => {
            let account = account.clone();
            let admit = move |len| check_message_len(len).and_then(|()| decoding::reserve(&account, len));
            Body::new(Messages::new(body, admit).within(pauses))
        }
        Some(operation) if sizes::carries_value(operation) => {
            // The decoded copy of a large value is charged when it is checked.
            let metered = Metered::new(body, 2, Status::from).with_large_value();
            Body::new(Messages::new(metered, check_message_len).within(pauses))
        }
        // A message exists in the buffer of its call, and decoded.
        Some(_) => Body::new(Messages::new(Metered::new(body, 2, Status::from), Ok).within(pauses)),
    }
}

/// Whether a call has a single response, which may be refused.
fn is_single_read(operation: Operation) -> bool {
    !is_stream(operation)
        && operation != Operation::ReadValue
        && operation.grpc().is_some_and(|rpc| is_refusable(operation, rpc.policy))
}

/// Whether a call lasts for as long as its client likes.
fn is_stream(operation: Operation) -> bool {
    use Operation::{ListSessionEvents, StartSessions, StreamSession, Work};
    matches!(operation, ListSessionEvents | StartSessions | StreamSession | Work)
}

fn refusal_in_trailers() -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    Status::from(ApiError::unauthenticated()).add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

pub(super) fn client_address(
    gateway: &Gateway,
    connection: &Extensions,
    headers: &HeaderMap,
) -> Option<IpAddr> {
    remote_address(connection).map(|address| gateway.edge.client(address.ip(), headers))
}

pub(super) fn remote_address(connection: &Extensions) -> Option<SocketAddr> {
    let plain = connection.get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    plain.or_else(|| connection.get::<edge::Remote>().map(|remote| remote.address))
}

/// Reports the status of `/health/ready` to the gRPC health service until the node stops.
async fn report_health(gateway: Arc<Gateway>, reporter: HealthReporter) {
    let mut stopping = gateway.stopping.clone();
    let mut tick = tokio::time::interval(HEALTH_INTERVAL);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let ready = gateway.cluster.not_ready().is_empty();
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
