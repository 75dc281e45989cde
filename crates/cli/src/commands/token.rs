//! `token`: tokens that are created and revoked while the cluster runs.

use std::process::ExitCode;

use anyhow::Context as _;
use api::{
    Text, TextForm,
    sessions::StartRequest,
    tokens::{self, CreateTokenRequest, TokenList, TokenQuery, TokenSummary},
};
use clap::{Args, Subcommand};
use ids::{Digest, Timestamp};
use machine::TokenId;

use super::session_tokens::{self, ScopeArgs};
use crate::{
    Remote,
    output::{self, Format, line, table, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a token, and print its secret, which is never shown again.
    Create(CreateArgs),
    /// List the tokens of your tenant. Those of the configuration are not among them.
    List {
        /// List the tokens of all tenants, which needs the right tenants.read.
        #[arg(long)]
        all_tenants: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Print a short-lived token for one session, which a page of any site may use. It ends with your credential.
    Session {
        /// The id of the session.
        id: String,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Print such a token for one conversation and its sessions.
    Conversation {
        /// The name of the conversation.
        name: String,
        /// What each message starts, as the JSON of a start, such as {"queue": "desk"}. A message cannot change the
        /// fields of its `input`.
        #[arg(long, value_parser = session_tokens::start)]
        start: Option<Box<StartRequest>>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Revoke a token, and end its streams.
    Revoke {
        /// The id of the token, as `token list` shows it.
        id: String,
        #[command(flatten)]
        remote: Remote,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// What the token is for.
    name: String,
    /// A role of the token, whose rights you must have yourself. Can be repeated.
    #[arg(long = "role", value_name = "ROLE", required = true)]
    roles: Vec<String>,
    /// When it expires: after a duration such as 90d, or at a time such as 2030-01-31T12:00:00Z. By default never.
    #[arg(long, value_parser = expiry)]
    expires: Option<Timestamp>,
    /// Its tenant, if not yours. This needs the right tenants.write.
    #[arg(long)]
    tenant: Option<String>,
    /// In whose name it acts, if not in yours. This needs the right tenants.write.
    #[arg(long)]
    subject: Option<String>,
    /// The SHA-256 of a random secret that you have made, in hexadecimal. Then only the id is printed.
    #[arg(long, value_parser = sha256)]
    sha256: Option<Digest>,
    #[command(flatten)]
    remote: Remote,
}

fn expiry(given: &str) -> Result<Timestamp, String> {
    let after = super::arguments::duration(given).ok().map(|millis| output::now().plus_millis(millis));
    after.or_else(|| <Timestamp as TextForm>::parse(given)).ok_or_else(|| {
        "expected a duration such as 90d, or a time in UTC such as 2030-01-31T12:00:00Z".to_owned()
    })
}

fn sha256(given: &str) -> Result<Digest, String> {
    given.parse().map_err(|_| "expected 64 hexadecimal digits".to_owned())
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Create(args) => create(args).await?,
        Command::List { all_tenants, remote } => {
            let list = remote
                .client()?
                .call(&tokens::LIST)
                .query(&TokenQuery { all_tenants, ..TokenQuery::default() })
                .send()
                .await?;
            if remote.output == Format::Json {
                output::json(&list.json);
            } else {
                print(&list.body);
            }
        }
        Command::Session { id, scope } => session_tokens::for_session(id, scope).await?,
        Command::Conversation { name, start, scope } => {
            session_tokens::for_conversation(name, start, scope).await?
        }
        Command::Revoke { id, remote } => {
            // A secret that is given by mistake must not get into a URL, and so into logs.
            let id: TokenId =
                id.parse().ok().context("expected the id of a token, as `token list` shows it")?;
            let answer = remote.client()?.call(&tokens::REVOKE).path(id).send().await?;
            if remote.output == Format::Json {
                output::json(&answer.json);
            } else {
                line(format!("revoked {id}"));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints one line, so that a script can put the secret into a variable.
async fn create(args: CreateArgs) -> anyhow::Result<()> {
    let CreateArgs { name, roles, expires, tenant, subject, sha256, remote } = args;
    let request = CreateTokenRequest {
        name,
        roles,
        tenant,
        subject,
        expires_at: expires.map(Text),
        sha256: sha256.map(Text),
    };
    let created = remote.client()?.call(&tokens::CREATE).body(&request).send().await?;
    match &created.body.secret {
        _ if remote.output == Format::Json => output::json(&created.json),
        Some(secret) => line(secret),
        None => line(created.body.token.id),
    }
    Ok(())
}

fn has_expired(token: &TokenSummary) -> bool {
    token.expires_at.is_some_and(|at| at.0 <= output::now())
}

fn print(list: &TokenList) {
    const TITLES: [&str; 9] =
        ["id", "name", "state", "roles", "expires", "last used", "tenant", "subject", "region"];
    let has_regions = list.tokens.iter().any(|token| token.region.is_some());
    let columns = TITLES.len() - usize::from(!has_regions);
    let rows = list.tokens.iter().map(|token| {
        let state = match token.revoked_at {
            Some(_) => "revoked",
            None if has_expired(token) => "expired",
            None => "valid",
        };
        let day = token.used_on.and_then(|at| Some(at.to_string().split_once('T')?.0.to_owned()));
        let cells = [
            text(&token.id),
            text(&token.name),
            state.to_owned(),
            text(&token.roles.join(",")),
            text(&token.expires_at),
            text(&day),
            text(&token.tenant),
            text(&token.subject),
            text(&token.region),
        ];
        cells.into_iter().take(columns)
    });
    table(&TITLES[..columns], rows);
    for region in &list.missing_regions {
        line(format!("region {} does not answer: its tokens are missing", text(region)));
    }
}
