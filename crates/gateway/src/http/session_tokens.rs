//! Routes that make tokens for a session or a conversation, and the messages that such a token sends.

use std::sync::Arc;

use api::{
    ApiError, Result, Text, error, headers,
    session_tokens::{
        ConversationTokenRequest, MessageRequest, SessionToken, SessionTokenRequest, TokenRight, ttl_ms,
        with_region,
    },
    sessions::{StartQuery, StartRequest, parse_id},
};
use auth::{Authenticated, Principal, Scope, Target};
use axum::{
    Extension,
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{HeaderMap, HeaderValue, header},
    response::{IntoResponse as _, Response},
};
use serde_json::{Value, json};

use super::{Body, Caller, Json, parse, sessions};
use crate::state::Gateway;

pub(super) async fn for_session(
    State(gateway): State<Arc<Gateway>>,
    Extension(caller): Extension<Authenticated>,
    Path(id): Path<String>,
    body: Body,
) -> Result<Response> {
    let (id, SessionTokenRequest { rights, ttl }) = (parse_id(&id)?, parse(body)?);
    let rights = rights.unwrap_or_else(|| vec![TokenRight::Stream]);
    if let Some(right) = rights.iter().find(|right| matches!(right, TokenRight::Send | TokenRight::History)) {
        return Err(ApiError::invalid(format!("rights: only the token for a conversation can have {right}")));
    }
    gateway.sessions.store.owned_row(&caller.principal.tenant, id).await?;
    make(&gateway, &caller, Scope { target: Target::Session(id.to_string()), rights, start: None }, ttl).await
}

pub(super) async fn for_conversation(
    State(gateway): State<Arc<Gateway>>,
    Extension(caller): Extension<Authenticated>,
    Path(name): Path<String>,
    body: Body,
) -> Result<Response> {
    let ConversationTokenRequest { rights, ttl, start } = parse(body)?;
    service::check_conversation_name(&name).map_err(ApiError::invalid)?;
    let send = start.is_some().then_some(TokenRight::Send);
    let rights = rights.unwrap_or_else(|| std::iter::once(TokenRight::Stream).chain(send).collect());
    if rights.contains(&TokenRight::Send) != start.is_some() {
        return Err(ApiError::invalid(
            "rights, start: expected both the right `send` and a queue or workflow to start, or neither",
        ));
    }
    let start = start.map(|start| check_start(&caller.principal, &name, start)).transpose()?;
    Box::pin(gateway.sessions.conversations.check_region(&caller.principal.tenant, &name)).await?;
    make(&gateway, &caller, Scope { target: Target::Conversation(name), rights, start }, ttl).await
}

/// The start of each message, if the maker could send it itself.
fn check_start(maker: &Principal, conversation: &str, start: StartRequest) -> Result<Value> {
    let wrong = [
        (start.id.is_some(), "id: each message is a session of its own; leave it out"),
        (start.conversation.is_some(), "conversation: it is that of the token; leave it out"),
        (
            start.workflow.as_ref().is_some_and(Value::is_object),
            "workflow: expected the name of an applied one",
        ),
        (
            !start.input.is_null() && !start.input.is_object(),
            "input: expected an object with the fixed fields",
        ),
    ];
    if let Some((_, detail)) = wrong.into_iter().find(|(is_wrong, _)| *is_wrong) {
        return Err(ApiError::invalid(format!("start.{detail}")));
    }
    let start = json!(StartRequest { conversation: Some(conversation.to_owned()), ..start });
    sessions::parse_start(maker, &HeaderMap::new(), Ok(start.to_string().into()))
        .map_err(|refusal| ApiError { detail: format!("start: {}", refusal.detail), ..refusal })?;
    Ok(start)
}

async fn make(
    gateway: &Gateway,
    caller: &Authenticated,
    scope: Scope,
    ttl: Option<String>,
) -> Result<Response> {
    if scope.rights.is_empty() {
        return Err(ApiError::invalid("rights: expected at least one, such as stream"));
    }
    let expires = gateway.tokens.admit_scope(caller, &scope, ttl_ms(ttl.as_deref())?)?;
    let key = gateway.token_store.signing_key(expires).await?;
    let token = gateway.tokens.sign(caller, (scope, expires), &key)?;
    let token = with_region(&token, gateway.node.identity().region);
    let made = SessionToken { token, expires_at: Text(expires) };
    Ok(([(header::CACHE_CONTROL, "no-store")], Json(made)).into_response())
}

/// Starts what the caller's token says. That it is for this conversation has been checked.
pub(super) async fn send(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(name): Path<String>,
    query: Result<Query<StartQuery>, QueryRejection>,
    given: HeaderMap,
    body: Body,
) -> Result<Response> {
    let Some(mut start) = caller.scope.as_ref().and_then(|scope| scope.start.clone()) else {
        return Err(ApiError::invalid(
            "this route is for the token of a conversation; with another credential, use POST /v1/sessions",
        ));
    };
    let MessageRequest { input } = parse(body)?;
    start["input"] = with_fixed(input, start["input"].take())?;
    // The holder chooses no other header of a start, such as its trace.
    let mut own = HeaderMap::new();
    let key = sessions::idempotency_key(&given)?.map(|key| key_within(&name, key));
    if let Some(key) = key.and_then(|key| HeaderValue::try_from(key).ok()) {
        own.insert("idempotency-key", key);
    }
    let body = Ok(start.to_string().into());
    Box::pin(sessions::start(State(gateway), Caller(caller), query, own, body)).await
}

/// The input of a message, with the fields that its token fixes.
fn with_fixed(input: Value, fixed: Value) -> Result<Value> {
    let Value::Object(fixed) = fixed else { return Ok(input) };
    let mut fields = match input {
        Value::Object(fields) => fields,
        Value::Null => serde_json::Map::new(),
        _ => return Err(ApiError::invalid("input: expected an object, because the token adds fields to it")),
    };
    for (name, value) in fixed {
        if fields.get(&name).is_some_and(|given| *given != value) {
            return Err(ApiError::new(
                error::FORBIDDEN,
                format!("input.{name}: the token fixes it; leave it out"),
            ));
        }
        fields.insert(name, value);
    }
    Ok(fields.into())
}

/// Keys belong to the whole tenant, and a holder must not use up those of others. Nobody can guess a router's.
fn key_within(conversation: &str, key: String) -> String {
    if headers::is_router_key(&key) {
        return key;
    }
    format!("message-{}", ids::Digest(auth::digest(&format!("{conversation}/{key}"))))
}
