//! `token session` and `token conversation`.

use api::{
    session_tokens::{
        ConversationTokenRequest, FOR_CONVERSATION, FOR_SESSION, SessionToken, SessionTokenRequest,
        TokenRight,
    },
    sessions::StartRequest,
};
use clap::Args;
use serde_json::Value;

use crate::{
    Remote,
    output::{Format, json, line},
};

#[derive(Debug, Args)]
pub(crate) struct ScopeArgs {
    /// What the token may do: stream, read, signal, approve, cancel or score, and in a conversation send or history.
    /// Can be repeated. By default stream, and with --start also send.
    #[arg(long = "right", value_name = "RIGHT", value_parser = right, value_delimiter = ',')]
    rights: Vec<TokenRight>,
    /// For how long it is valid, up to 24h; 1h by default.
    #[arg(long)]
    ttl: Option<String>,
    #[command(flatten)]
    remote: Remote,
}

fn right(name: &str) -> Result<TokenRight, serde_json::Error> {
    serde_json::from_value(name.into())
}

pub(super) fn start(given: &str) -> Result<Box<StartRequest>, serde_json::Error> {
    serde_json::from_str(given)
}

pub(super) async fn for_session(
    id: String,
    ScopeArgs { rights, ttl, remote }: ScopeArgs,
) -> anyhow::Result<()> {
    let request = SessionTokenRequest { rights: (!rights.is_empty()).then_some(rights), ttl };
    let made = remote.client()?.call(&FOR_SESSION).path(id).body(&request).send().await?;
    print(&remote, &made.body, &made.json);
    Ok(())
}

pub(super) async fn for_conversation(
    name: String,
    start: Option<Box<StartRequest>>,
    ScopeArgs { rights, ttl, remote }: ScopeArgs,
) -> anyhow::Result<()> {
    let (rights, start) = ((!rights.is_empty()).then_some(rights), start.map(|start| *start));
    let request = ConversationTokenRequest { rights, ttl, start };
    let made = remote.client()?.call(&FOR_CONVERSATION).path(name).body(&request).send().await?;
    print(&remote, &made.body, &made.json);
    Ok(())
}

fn print(remote: &Remote, made: &SessionToken, whole: &Value) {
    if remote.output == Format::Json { json(whole) } else { line(&made.token) }
}
