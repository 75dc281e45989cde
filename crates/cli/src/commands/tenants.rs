//! `tenants`: the quotas and the status of tenants.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use api::{
    WholeNumber,
    display::dollars,
    tenants::{self, COST, QuotaUse, SetQuotasRequest, TOKENS, TenantList, TenantQuery, TenantState},
};
use clap::Subcommand;
use machine::{Quota, TenantStatus};

use super::budget::{Amount, amount};
use crate::{
    Remote,
    output::{Format, json, line, table, text},
};

/// The name of the quota of cost here, where amounts are in US dollars.
const COST_USD: &str = "cost_usd";
/// How often `delete` asks whether the deletion is complete.
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List tenants with their status and what they use of their quotas, which needs an admin token.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// Show each quota of a tenant: its use, its limit, and when it resets.
    Show {
        /// The tenant, which needs an admin token; by default your own.
        tenant: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Change some quotas of a tenant, for all regions together. This needs an admin token.
    Set {
        /// The tenant.
        tenant: String,
        /// sessions, starts_per_minute, storage_mib, memory_records, workers, or the monthly tokens or cost_usd. The
        /// limit `default` removes the tenant's own.
        #[arg(required = true, value_name = "QUOTA=LIMIT", value_parser = change)]
        changes: Vec<Change>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Let a tenant only read, cancel and delete sessions, and finish those under way. This needs an admin token.
    Suspend {
        /// The tenant.
        tenant: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// End a suspension, or let the name of a deleted tenant be used again. This needs an admin token.
    Resume {
        /// The tenant.
        tenant: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Cancel the sessions of a tenant, remove its data, and wait until that is done. This needs an admin token.
    Delete {
        /// The tenant.
        tenant: String,
        /// Confirm that its data is lost. The deletion cannot be stopped.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        remote: Remote,
    },
}

/// A quota by its name in the API, with its new limit.
#[derive(Debug, Clone)]
pub(crate) struct Change(&'static str, Option<u64>);

fn change(given: &str) -> Result<Change, String> {
    let (name, limit) = given.split_once('=').ok_or("expected QUOTA=LIMIT, such as sessions=1000")?;
    let names: Vec<_> = Quota::ALL.into_iter().map(Quota::name).chain([TOKENS, COST_USD]).collect();
    let Some(name) = names.iter().copied().find(|known| *known == name) else {
        return Err(format!("expected one of {}", names.join(", ")));
    };
    let limit = if limit == "default" {
        None
    } else if let Some(Amount::CostMicrousd(cost)) = (name == COST_USD).then(|| amount(given)).transpose()? {
        Some(cost)
    } else {
        let number = limit.parse::<u64>().ok().filter(|number| *number > 0);
        Some(number.ok_or("expected a whole number above 0, or `default`")?)
    };
    Ok(Change(if name == COST_USD { COST } else { name }, limit))
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (remote, answer, done) = match command {
        Command::List { remote } => {
            return print(&remote, Some(TenantQuery::default()), overview).await;
        }
        Command::Show { tenant, remote } => {
            return print(
                &remote,
                tenant.map(|tenant| TenantQuery { tenant: Some(tenant), ..TenantQuery::default() }),
                details,
            )
            .await;
        }
        Command::Set { tenant, changes, remote } => {
            let mut request = SetQuotasRequest { quotas: BTreeMap::new() };
            for Change(name, limit) in changes {
                let before = request.quotas.insert(name.to_owned(), limit.map(WholeNumber::from));
                anyhow::ensure!(before.is_none(), "the quota {} is given twice", title(name));
            }
            let answer = remote.client()?.call(&tenants::SET).path(&tenant).body(&request).send().await?;
            (remote, answer.json, format!("changed the quotas of {}", text(&tenant)))
        }
        Command::Suspend { tenant, remote } => {
            let answer = remote.client()?.call(&tenants::SUSPEND).path(&tenant).send().await?;
            (remote, answer.json, format!("{} is suspended", text(&tenant)))
        }
        Command::Resume { tenant, remote } => {
            let answer = remote.client()?.call(&tenants::RESUME).path(&tenant).send().await?;
            (remote, answer.json, format!("{} is active", text(&tenant)))
        }
        Command::Delete { tenant, yes, remote } => {
            anyhow::ensure!(yes, "this removes all data of {} for good: add --yes", text(&tenant));
            let answer = delete(&remote, &tenant).await?;
            let done = format!(
                "{} is deleted, and a scan of all shards finds none of its data. Archives and earlier backups \
                 still have theirs",
                text(&tenant)
            );
            (remote, answer, done)
        }
    };
    if remote.output == Format::Json {
        json(&answer);
    } else {
        line(done);
    }
    Ok(ExitCode::SUCCESS)
}

/// Deletes a tenant. Returns its state in every region once that is complete.
async fn delete(remote: &Remote, tenant: &str) -> anyhow::Result<serde_json::Value> {
    let (client, query) =
        (remote.client()?, TenantQuery { tenant: Some(tenant.to_owned()), ..TenantQuery::default() });
    client.call(&tenants::DELETE).path(tenant).send().await?;
    loop {
        let list = client.call(&tenants::LIST).query(&query).send_with_retries().await?;
        let TenantList { tenants: states, missing_regions, .. } = &list.body;
        if missing_regions.is_empty()
            && states.iter().all(|state| state.status != TenantStatus::Deleting.name())
        {
            let is_gone = |state: &TenantState| {
                state.status == TenantStatus::Deleted.name() && state.remaining.is_empty()
            };
            anyhow::ensure!(
                states.iter().all(is_gone),
                "{} has data again: repeat the command",
                text(tenant)
            );
            return Ok(list.json);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Prints the tenants that a query names, or else the caller's.
async fn print(
    remote: &Remote,
    query: Option<TenantQuery>,
    show: fn(&[TenantState]),
) -> anyhow::Result<ExitCode> {
    let client = remote.client()?;
    let list = match query {
        Some(query) => client.call(&tenants::LIST).query(&query).send().await?,
        None => client.call(&tenants::GET).send().await?,
    };
    if remote.output == Format::Json {
        json(&list.json);
        return Ok(ExitCode::SUCCESS);
    }
    show(&list.body.tenants);
    for region in &list.body.missing_regions {
        line(format!("region {} does not answer, and is left out", text(region)));
    }
    Ok(ExitCode::SUCCESS)
}

fn overview(states: &[TenantState]) {
    let Some(first) = states.first() else { return line("no tenant has sessions, quotas or a budget") };
    let mut titles = vec!["tenant", "status"];
    titles.extend(first.quotas.iter().map(|quota| title(&quota.quota)));
    titles.extend(first.region.as_ref().map(|_| "region"));
    let rows = states.iter().map(|state| {
        let uses = state.quotas.iter().map(|quota| match quota.limit {
            Some(_) => format!("{} of {}", figure(quota, quota.used), figure(quota, quota.limit)),
            None => figure(quota, quota.used),
        });
        [text(&state.tenant), text(&state.status)]
            .into_iter()
            .chain(uses)
            .chain(state.region.as_ref().map(text))
    });
    table(&titles, rows);
}

fn details(states: &[TenantState]) {
    for state in states {
        let place = state.region.as_ref().map(|region| format!(" in {}", text(region))).unwrap_or_default();
        let since = state.since.as_ref().map(|since| format!(" since {}", text(since))).unwrap_or_default();
        line(format!("{}{place}: {}{since}", text(&state.tenant), text(&state.status)));
        if !state.remaining.is_empty() {
            line(format!("not removed yet: {}", text(&state.remaining.join(", "))));
        }
        let rows = state.quotas.iter().map(|quota| {
            [
                text(title(&quota.quota)),
                figure(quota, quota.used),
                figure(quota, quota.limit),
                text(&quota.resets_at),
            ]
        });
        table(&["quota", "used", "limit", "resets"], rows);
    }
}

fn title(quota: &str) -> &str {
    if quota == COST { COST_USD } else { quota }
}

fn figure(quota: &QuotaUse, amount: Option<u64>) -> String {
    if quota.quota == COST { text(&amount.map(dollars)) } else { text(&amount) }
}
