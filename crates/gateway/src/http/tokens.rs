//! Routes of stored tokens, and the rules by which nobody gives more than they have.

use std::sync::Arc;

use api::{
    ApiError, Done, Right, Text, error,
    paging::Paging,
    tokens::{CreateTokenRequest, CreatedToken, TokenList, TokenQuery, TokenSummary},
};
use auth::{Principal, Roles};
use axum::{
    extract::{Path, Query, State, rejection::QueryRejection},
    http::{Extensions, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use ids::Timestamp;
use machine::{Token, TokenId};

use super::{Body, Caller, Json, parse};
use crate::{audit, state::Gateway};

/// The end of the year 9999. RFC 3339 has no later time, so clients could not read a list with such a token.
const EXPIRY_MAX: Timestamp = Timestamp(253_402_300_799_999_999);

pub(super) async fn create(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    extensions: Extensions,
    body: Body,
) -> Result<Response, ApiError> {
    let mut request: CreateTokenRequest = parse(body)?;
    request.check()?;
    if gateway.tokens.is_anonymous() {
        // Whoever could reach the node now would keep their access once it asks for tokens.
        let detail =
            "this node accepts every client, so tokens have no effect: configure [[tokens]] or [auth] first";
        return Err(ApiError::new(error::CONFLICT, detail));
    }
    let (digest, secret) = request.mint()?;
    audit::name(&extensions, &TokenId::of(&digest).to_string());
    let token = Token {
        digest,
        name: request.name,
        tenant: request.tenant.unwrap_or_else(|| caller.tenant.clone()),
        subject: request.subject.unwrap_or_else(|| caller.subject.to_string()),
        roles: request.roles,
        expires_at: request.expires_at.map(|Text(at)| at),
    };
    check_rights(&gateway.roles, &caller, &token)?;
    gateway.quotas.admit_token(&token.tenant)?;
    check_expiry(&gateway, &caller, &token).await?;
    let row = gateway.token_store.rows.create(token, caller.credential.to_string()).await?;
    let created = CreatedToken { token: row.into(), secret };
    Ok((StatusCode::CREATED, [(header::CACHE_CONTROL, "no-store")], Json(created)).into_response())
}

fn check_rights(roles: &Roles, caller: &Principal, token: &Token) -> Result<(), ApiError> {
    for role in &token.roles {
        roles.check(role).map_err(|error| ApiError::invalid(format!("roles: {error}")))?;
    }
    let about =
        |field: &str, error: ApiError| ApiError { detail: format!("{field}: {}", error.detail), ..error };
    caller.require_grant(&roles.grant(&token.roles)).map_err(|error| about("roles", error))?;
    // Approvals ask for subjects and for the names of roles, so these give more than their rights show.
    let has_foreign_role = token.roles.iter().any(|role| is_foreign(caller, role));
    let reserved = [
        ("tenant", token.tenant != caller.tenant),
        ("subject", *token.subject != *caller.subject),
        ("roles (one of [access_roles] that you do not have)", has_foreign_role),
    ];
    match reserved.into_iter().find(|(_, applies)| *applies) {
        Some((field, _)) => caller.require(Right::TenantsWrite).map_err(|error| about(field, error)),
        None => Ok(()),
    }
}

/// Whether it is a role of the configuration that the caller lacks.
fn is_foreign(caller: &Principal, role: &String) -> bool {
    Roles::default().check(role).is_err() && !caller.roles.contains(role)
}

/// The roles that [`create`] accepts from a caller.
pub(super) fn grantable_roles(gateway: &Gateway, caller: &Principal) -> Vec<String> {
    if gateway.tokens.is_anonymous() || !caller.has(Right::TokensWrite) {
        return Vec::new();
    }
    let may_grant = |role: &String| {
        caller.require_grant(&gateway.roles.grant(std::slice::from_ref(role))).is_ok()
            && (caller.has(Right::TenantsWrite) || !is_foreign(caller, role))
    };
    gateway.roles.names().map(str::to_owned).filter(may_grant).collect()
}

/// When the caller's token expires, if it is a stored one, as far as this node knows.
pub(super) fn expiry(gateway: &Gateway, caller: &Principal) -> Option<Timestamp> {
    let rows = &gateway.token_store.rows;
    rows.find(&rows.digest_of(caller.credential.parse().ok()?)?)?.expires_at
}

/// A stored token must not prolong itself through another one.
async fn check_expiry(gateway: &Gateway, caller: &Principal, token: &Token) -> Result<(), ApiError> {
    if let Some(at) = token.expires_at.filter(|at| *at <= gateway.node.clock().wall()) {
        return Err(ApiError::invalid(format!("expires_at: expected a time in the future, found {at}")));
    }
    if let Some(at) = token.expires_at.filter(|at| *at > EXPIRY_MAX) {
        let detail =
            format!("expires_at: expected a time before the year 10000, or null for never; found {at}");
        return Err(ApiError::invalid(detail));
    }
    let Ok(id) = caller.credential.parse::<TokenId>() else { return Ok(()) };
    // This node may not have applied a revocation yet, and the new token would outlast that moment.
    let own = gateway.token_store.rows.get(id).await?.filter(|own| own.revoked_at.is_none());
    match own.ok_or_else(ApiError::unauthenticated)?.token.expires_at {
        Some(limit) if token.expires_at.is_none_or(|at| at > limit) => {
            let detail = format!("expires_at: your token expires at {limit}, so the new one has to by then");
            Err(ApiError::new(error::FORBIDDEN, detail))
        }
        _ => Ok(()),
    }
}

pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    query: Result<Query<TokenQuery>, QueryRejection>,
) -> Result<Json<TokenList>, ApiError> {
    let Query(TokenQuery { all_tenants, limit, cursor }) = query?;
    if all_tenants {
        caller.require(Right::TenantsRead)?;
    }
    let rows = gateway.token_store.rows.list((!all_tenants).then_some(caller.tenant.as_str())).await?;
    let (tokens, next_cursor) = Paging { limit, cursor }.select(rows.into_iter().map(TokenSummary::from));
    Ok(Json(TokenList { tokens, next_cursor, missing_regions: Vec::new() }))
}

pub(super) async fn revoke(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
    Path(id): Path<String>,
) -> Result<Json<Done>, ApiError> {
    // The error does not repeat the text, which may be a secret that was mistaken for its id.
    let invalid =
        |()| ApiError::invalid("id: expected `tok_` and 16 hexadecimal digits, as in the list of tokens");
    let id: TokenId = id.parse().map_err(invalid)?;
    let manages_all = caller.has(Right::TenantsWrite);
    let row = gateway
        .token_store
        .rows
        .get(id)
        .await?
        .filter(|row| manages_all || row.token.tenant == caller.tenant);
    let row = row.ok_or_else(|| ApiError::not_found(format!("token {id}")))?;
    if !manages_all {
        // The administrator of a tenant must not lock out one of the cluster who uses the same tenant.
        caller.require_grant(&gateway.roles.grant(&row.token.roles))?;
    }
    gateway.token_store.rows.revoke(id).await?;
    Ok(Json(Done {}))
}
