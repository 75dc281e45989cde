//! Routes to export, import and fork sessions.

use std::{io, sync::Arc};

use api::{
    ApiError, error,
    history::{ForkRequest, IMPORT_BODY_BYTES_MAX, ImportProgress, PARTS_MEDIA_TYPE},
    sessions::{Continued, ReadQuery, parse_id},
};
use axum::{
    body::Body as ResponseBody,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures_util::{StreamExt as _, stream};
use ids::Seq;
use service::starts::Started;

use super::{Body, Caller, Json, Tenant, parse, sessions::idempotency_key};
use crate::{rights, state::Gateway};

type Reply = Result<Response, ApiError>;

pub(super) async fn export(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<ReadQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    Ok(Json(gateway.sessions.histories.export(&tenant, parse_id(&id)?, query.is_stale()?).await?)
        .into_response())
}

pub(super) async fn export_parts(
    State(gateway): State<Arc<Gateway>>,
    Tenant(tenant): Tenant,
    Path(id): Path<String>,
    query: Result<Query<ReadQuery>, QueryRejection>,
) -> Reply {
    let Query(query) = query?;
    let exporter =
        gateway.sessions.histories.export_parts(&tenant, parse_id(&id)?, query.is_stale()?).await?;
    let head = exporter.first_line()?;
    // An error breaks the response off, so that no client takes it for complete.
    let parts = stream::try_unfold(exporter, |mut exporter| async move {
        let line = exporter.next_line().map_err(|error| io::Error::other(error.detail));
        line.map(|line| line.map(|line| (line, exporter)))
    });
    let lines = ResponseBody::from_stream(stream::iter([Ok(head)]).chain(parts));
    Ok(([(header::CONTENT_TYPE, PARTS_MEDIA_TYPE)], lines).into_response())
}

pub(super) async fn import(State(gateway): State<Arc<Gateway>>, Caller(caller): Caller, body: Body) -> Reply {
    rights::check_source(&caller)?;
    Ok(created(&gateway.sessions.histories.import(&caller.tenant, parse(within_limit(body)?)?).await?))
}

pub(super) async fn begin_import(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    body: Body,
) -> Reply {
    rights::check_source(&caller)?;
    let (id, started) =
        gateway.sessions.histories.begin_import(&caller.tenant, parse(within_limit(body)?)?).await?;
    Ok(Json(ImportProgress { id: id.into(), session: started.as_ref().map(continued) }).into_response())
}

pub(super) async fn continue_import(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    body: Body,
) -> Reply {
    rights::check_source(&caller)?;
    let (id, part) = (parse_id(&id)?, parse(within_limit(body)?)?);
    let started = gateway.sessions.histories.continue_import(&caller.tenant, id, part).await?;
    Ok(Json(ImportProgress { id: id.into(), session: started.as_ref().map(continued) }).into_response())
}

fn within_limit(body: Body) -> Result<Body, ApiError> {
    if body.as_ref().is_err_and(|rejection| rejection.status() == StatusCode::PAYLOAD_TOO_LARGE) {
        let detail = format!("the body exceeds the limit of {IMPORT_BODY_BYTES_MAX} bytes");
        return Err(ApiError::new(error::TOO_LARGE, detail));
    }
    Ok(body)
}

pub(super) async fn fork(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Reply {
    let key = idempotency_key(&headers)?;
    let body: ForkRequest = parse(body)?;
    let at = body
        .at
        .map(|at| at.get().map(Seq).ok_or_else(|| ApiError::invalid("at: expected the number of an event")));
    let forker = rights::starter(&gateway, &caller);
    Ok(created(
        &gateway
            .sessions
            .histories
            .fork((&caller.tenant, forker.as_deref()), parse_id(&id)?, at.transpose()?, key.as_deref())
            .await?,
    ))
}

fn continued(started: &Started) -> Continued {
    Continued {
        id: started.id.into(),
        status: started.status.into(),
        durability: started.durability.into(),
        position: started.position,
    }
}

pub(super) fn created(started: &Started) -> Response {
    let status = if started.created { StatusCode::CREATED } else { StatusCode::OK };
    (status, Json(continued(started))).into_response()
}
