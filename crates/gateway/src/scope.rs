//! Keeps the token for a session or a conversation within its scope, whatever the protocol.

use api::{
    ApiError, Operation, Result, error, operations::path_parameter, session_tokens::TokenRight,
    sessions::parse_id,
};
use auth::{Principal, Scope, Target};
use percent_encoding::percent_decode_str;

use crate::state::Gateway;

/// Checks all that the request itself shows. [`check_turn`] does the rest.
pub(crate) fn check(scope: &Scope, operation: Option<Operation>, path: &str) -> Result<()> {
    let refused = |reason: String| Err(ApiError::new(error::FORBIDDEN, reason));
    let target = match &scope.target {
        Target::Session(id) => format!("the session {id}"),
        Target::Conversation(name) => format!("the conversation {name:?}"),
    };
    // A call of gRPC names its session in a message, which is not read here.
    if !path.starts_with("/v1/") {
        return refused(format!("the token for {target} works only with the HTTP API"));
    }
    if !operation.and_then(TokenRight::of).is_some_and(|right| scope.rights.contains(&right)) {
        let rights: Vec<String> = scope.rights.iter().map(ToString::to_string).collect();
        return refused(format!("the token for {target} has only the rights {}", rights.join(", ")));
    }
    let is_within = match (&scope.target, path_parameter(path, "id"), path_parameter(path, "name")) {
        (Target::Session(own), Some(id), _) => parse_id(id)?.to_string() == *own,
        (Target::Conversation(_), Some(_), _) => true,
        (Target::Conversation(own), None, Some(name)) => percent_decode_str(name).eq(own.bytes()),
        _ => false,
    };
    if is_within { Ok(()) } else { refused(format!("the token is only for {target}")) }
}

/// Checks that the session in a path belongs to the conversation of the caller's token, if it is for one.
pub(crate) async fn check_turn(gateway: &Gateway, caller: &Principal, path: &str) -> Result<()> {
    let target = caller.scope.as_ref().map(|scope| &scope.target);
    let (Some(Target::Conversation(name)), Some(id)) = (target, path_parameter(path, "id")) else {
        return Ok(());
    };
    let id = parse_id(id)?;
    let row = gateway.sessions.store.owned_row(&caller.tenant, id).await?;
    // The holder does not learn which other sessions exist.
    let is_turn = row.conversation() == Some(name.as_str());
    if is_turn { Ok(()) } else { Err(ApiError::not_found(format!("session {id}"))) }
}
