//! Passes on the requests that another router sends on a detour: directly, once, and only to a configured node.

use std::sync::Arc;

use api::{
    Operation,
    error::{self, ApiError},
    headers::{DETOUR, ROUTER_KEY},
};
use axum::{
    body::HttpBody as _,
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::{
    client::Failure,
    detour::{LOST, PASSED, UNSENT},
    forward::OF_CONNECTION,
    plan::{Transport, answers_with_stream},
    regions::Way,
    state::Shared,
};

/// Passes on the requests of other routers, and leaves those of clients to the routes.
pub(crate) async fn intercept(
    State(router): State<Arc<Shared>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(node) = request.headers_mut().remove(DETOUR) else { return next.run(request).await };
    let (mut response, outcome) = match find_way(&router, request.headers(), &node) {
        Err(refusal) => (refusal.into_response(), UNSENT),
        Ok(way) => match Box::pin(pass_on(&router, way, request)).await {
            Ok(response) => (response, PASSED),
            Err(Failure { cause, is_unsent }) => (
                ApiError::new(error::UNAVAILABLE, cause).into_response(),
                if is_unsent { UNSENT } else { LOST },
            ),
        },
    };
    OF_CONNECTION.iter().for_each(|name| drop(response.headers_mut().remove(name)));
    response.headers_mut().insert(DETOUR, HeaderValue::from_static(outcome));
    response
}

fn find_way<'a>(router: &'a Shared, headers: &HeaderMap, url: &HeaderValue) -> Result<Way<'a>, ApiError> {
    // By their digests, so that the time of the comparison reveals nothing of the key.
    let keys = router.clients.key.as_ref().zip(headers.get(ROUTER_KEY));
    if keys.is_none_or(|(own, given)| Sha256::digest(own) != Sha256::digest(given)) {
        return Err(ApiError::new(error::FORBIDDEN, format!("only routers may send the header {DETOUR}")));
    }
    let regions = router.topology.regions.iter();
    let mut ways = regions.flat_map(|region| (0..region.len()).map(|node| region.way(node)));
    ways.find(|way| way.detour.is_none() && way.url().as_str() == url)
        .filter(|way| !way.region.subscribe().borrow()[way.node].is_silent())
        .ok_or_else(|| ApiError::new(error::UNAVAILABLE, "this router does not reach that node"))
}

async fn pass_on(router: &Shared, way: Way<'_>, request: Request) -> Result<Response, Failure> {
    let (mut parts, body) = request.into_parts();
    OF_CONNECTION.iter().chain([&header::HOST]).for_each(|name| drop(parts.headers.remove(name)));
    // It connects for many clients, and applies the limit to those.
    edge::accept::exempt_from_address_limit(&parts.extensions);
    let (response, transport) = if let Some(operation) = Operation::from_grpc(parts.uri.path()) {
        let is_stream = answers_with_stream(operation);
        let transport = if is_stream { Transport::DedicatedChannel } else { Transport::SharedChannel };
        (router.clients.call(way, Request::from_parts(parts, body), is_stream).await?, transport)
    } else {
        // A node asks for the type of any body, even if its stream turns out to be empty.
        let body = match body.is_end_stream() {
            true => Bytes::new().into(),
            false => reqwest::Body::wrap_stream(body.into_data_stream()),
        };
        let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
        (router.clients.request(way, parts.method, target, parts.headers, body).await?, Transport::Http)
    };
    Ok(router.guard(response, transport, (way.region, way.node)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::{Router, http::Method, routing::get};
    use ids::RegionId;
    use reqwest::Url;
    use serde_json::json;

    use super::*;
    use crate::{Options, RegionOptions, RegionRouter, connections::Clients, regions::Region};

    /// A node that answers checks, and repeats any other request.
    async fn node() -> Url {
        let activity =
            json!({"role": "owner", "state": "owner", "region": 1, "grpc_port": 1, "feature_level": 4});
        let routes = Router::new()
            .route(api::health::ACTIVE.route().path, get(async move || activity.to_string()))
            .fallback(async |request: Request| {
                let (parts, body) = request.into_parts();
                let (client, is_empty) = (&parts.headers["x-forwarded-for"], body.is_end_stream());
                let body = axum::body::to_bytes(body, 100).await.unwrap();
                format!("{} {} {client:?} {is_empty} {body:?}", parts.method, parts.uri)
            });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        tokio::spawn(async { axum::serve(listener, routes).await });
        url
    }

    async fn router(node: &Url) -> RegionRouter {
        let (name, urls) = ("eu".to_owned(), vec![node.clone()]);
        let options = Options {
            listen: ([127, 0, 0, 1], 0).into(),
            region: name.clone(),
            regions: vec![RegionOptions {
                name,
                number: RegionId(1),
                urls,
                routers: Vec::new(),
                closed: false,
            }],
            home: None,
            keys: None,
            witness: Vec::new(),
            world: None,
            allow_anonymous: false,
            ca: None,
            tls: None,
            secret: None,
            key: Some(HeaderValue::from_static("key")),
            hosts: Vec::new(),
            limits: edge::ConnectionLimits {
                connections: 100,
                connections_per_address: 100,
                head_seconds: 10,
                body_seconds: 30,
                idle_seconds: 120,
            },
            proxies: edge::Proxies::default(),
            cors: None,
            clock: ids::Timestamp::default,
            serve_mcp_batch: |_, _, _| unreachable!("the tests send no batch"),
        };
        RegionRouter::start(options).await.unwrap()
    }

    #[tokio::test]
    async fn a_router_passes_on_only_from_routers_to_its_own_nodes() {
        let (known, foreign) = (node().await, node().await);
        let router = router(&known).await;
        let through = Url::parse(&format!("http://{}/", router.address())).unwrap();
        let send = async |key, (node, through): (&Url, &Url), method, body: &'static str| {
            let mut region = Region::new("eu", RegionId(1), vec![node.clone()]);
            region.routers.push(through.clone());
            let way = Way { region: &region, node: 0, detour: Some(0) };
            let clients = Clients::new(None, Some(HeaderValue::from_static(key))).unwrap();
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", HeaderValue::from_static("192.0.2.1"));
            let sent = clients.request(way, method, "/v1/sessions?x=%20", headers, body.into()).await;
            let body = sent.map_err(|failure| failure.is_unsent)?.into_body();
            Ok::<_, bool>(axum::body::to_bytes(body, 100).await.unwrap())
        };
        let posted = send("key", (&known, &through), Method::POST, "{}").await;
        assert_eq!(posted.unwrap(), r#"POST /v1/sessions?x=%20 "192.0.2.1" false b"{}""#);
        let deleted = send("key", (&known, &through), Method::DELETE, "").await;
        assert_eq!(deleted.unwrap(), r#"DELETE /v1/sessions?x=%20 "192.0.2.1" true b"""#);
        assert_eq!(send("wrong", (&known, &through), Method::GET, "").await, Err(true));
        assert_eq!(send("key", (&foreign, &through), Method::GET, "").await, Err(true));
        let unaware = send("key", (&known, &foreign), Method::GET, "").await;
        assert_eq!(unaware, Err(false), "the answer of a server that knows no detours");
        router.stop(Duration::ZERO).await;
    }
}
