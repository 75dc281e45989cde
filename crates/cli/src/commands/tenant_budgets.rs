//! `budgets`: what tenants and their keys spend, and may spend.

use std::{collections::BTreeSet, process::ExitCode};

use api::{
    budget_keys::{self, KeyBalance, KeyQuery, KeysQuery},
    budgets::{self, BudgetList, BudgetQuery, SetBudgetRequest},
    display::dollars,
};
use clap::Subcommand;

use super::budget::{Amount, amount};
use crate::{
    Remote,
    output::{Format, json, line, table, text},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what your tenant has spent on models in this month, and its budget.
    List {
        /// Show every tenant that has a budget or has spent something, which needs an admin token.
        #[arg(long)]
        all_tenants: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Show what budget keys, such as customers, have spent in their periods. Workflows and starts set their limits.
    Keys {
        /// Show only this key.
        key: Option<String>,
        /// Show at most this many keys; by default all.
        #[arg(long, conflicts_with = "key", value_parser = clap::value_parser!(u32).range(1..))]
        limit: Option<u32>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Remove what a budget key has spent, and what was added to its limits. Its paused sessions go on.
    Reset {
        /// The key.
        key: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Set what a tenant may spend in a month, in all regions together. This changes only what you name, and needs an
    /// admin token. `tenants set TENANT tokens=default` removes a single limit.
    Set {
        /// The tenant.
        tenant: String,
        /// A limit of cost_usd, of tokens, or one of each.
        #[arg(required = true, value_name = "LIMIT=AMOUNT", value_parser = limit)]
        limits: Vec<Amount>,
        /// What happens to a session that needs a model at a limit. A new budget pauses it.
        #[arg(long, value_parser = ["pause", "stop"])]
        on_exceeded: Option<String>,
        #[command(flatten)]
        remote: Remote,
    },
    /// Remove the budget of a tenant, which needs an admin token. Its paused sessions go on.
    Remove {
        /// The tenant.
        tenant: String,
        #[command(flatten)]
        remote: Remote,
    },
}

fn limit(given: &str) -> Result<Amount, String> {
    match given.split_once('=') {
        Some(("cost_usd" | "tokens", _)) => amount(given),
        _ => Err("expected cost_usd=AMOUNT or tokens=AMOUNT".to_owned()),
    }
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    let (remote, answer, done) = match command {
        Command::List { all_tenants, remote } => {
            let list = remote
                .client()?
                .call(&budgets::LIST)
                .query(&BudgetQuery { all_tenants, ..BudgetQuery::default() })
                .send()
                .await?;
            if remote.output == Format::Json {
                json(&list.json);
            } else {
                print(&list.body);
            }
            return Ok(ExitCode::SUCCESS);
        }
        Command::Keys { key, limit, remote } => return list_keys(key, limit, &remote).await,
        Command::Reset { key, remote } => {
            let query = KeyQuery { key };
            let answer = remote.client()?.call(&budget_keys::RESET).query(&query).send().await?;
            (remote, answer.json, format!("{} has spent nothing now", text(&query.key)))
        }
        Command::Set { tenant, limits, on_exceeded, remote } => {
            let mut request = SetBudgetRequest { on_exceeded, ..SetBudgetRequest::default() };
            for limit in limits {
                let before = match limit {
                    Amount::CostMicrousd(cost) => request.cost_microusd.replace(Some(cost.into())),
                    Amount::Tokens(tokens) => request.tokens.replace(Some(tokens.into())),
                    _ => None,
                };
                anyhow::ensure!(before.is_none(), "a limit is given twice");
            }
            let answer = remote.client()?.call(&budgets::SET).path(&tenant).body(&request).send().await?;
            (remote, answer.json, format!("set the monthly budget of {}", text(&tenant)))
        }
        Command::Remove { tenant, remote } => {
            let answer = remote.client()?.call(&budgets::REMOVE).path(&tenant).send().await?;
            (remote, answer.json, format!("{} has no budget now", text(&tenant)))
        }
    };
    if remote.output == Format::Json {
        json(&answer);
    } else {
        line(done);
    }
    Ok(ExitCode::SUCCESS)
}

async fn list_keys(key: Option<String>, limit: Option<u32>, remote: &Remote) -> anyhow::Result<ExitCode> {
    let (client, limit) = (remote.client()?, limit.map_or(usize::MAX, |limit| limit as usize));
    let mut query = KeysQuery { key, limit: 0, cursor: None };
    let (mut keys, mut missing) = (Vec::new(), BTreeSet::new());
    loop {
        query.limit = budget_keys::PAGE_MAX.min(limit - keys.len());
        let page = client.call(&budget_keys::LIST).query(&query).send().await?.body;
        keys.extend(page.keys);
        missing.extend(page.missing_regions);
        query.cursor = page.next_cursor;
        if query.cursor.is_none() || keys.len() >= limit {
            break;
        }
    }
    if remote.output == Format::Json {
        json(&serde_json::json!({"keys": keys, "next_cursor": query.cursor, "missing_regions": missing}));
        return Ok(ExitCode::SUCCESS);
    }
    table(
        &["key", "period", "cost", "cost limit", "tokens", "token limit", "exceeded"],
        keys.iter().map(key_row),
    );
    for region in &missing {
        line(format!("region {} does not answer: its spend is missing", text(region)));
    }
    if query.cursor.is_some() {
        line("there are more: raise --limit, or leave it out");
    }
    Ok(ExitCode::SUCCESS)
}

/// The limits include what people have added.
fn key_row(balance: &KeyBalance) -> [String; 7] {
    let KeyBalance { spent, raised, .. } = balance;
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];
    let period = balance.period_ms.and_then(|ms| {
        units
            .into_iter()
            .find(|(unit, _)| ms.is_multiple_of(*unit))
            .map(|(unit, name)| format!("{}{name}", ms / unit))
    });
    [
        text(&balance.key),
        period.unwrap_or_else(|| "month".to_owned()),
        dollars(spent.cost_microusd),
        text(&balance.cost_microusd.map(|limit| dollars(limit.saturating_add(raised.cost_microusd)))),
        text(&spent.tokens),
        text(&balance.tokens.map(|limit| limit.saturating_add(raised.tokens))),
        text(&balance.exceeded),
    ]
}

fn print(list: &BudgetList) {
    const TITLES: [&str; 9] = [
        "tenant",
        "month",
        "cost",
        "cost limit",
        "tokens",
        "token limit",
        "on exceeded",
        "exceeded",
        "region",
    ];
    let has_regions = list.budgets.iter().any(|balance| balance.region.is_some());
    let columns = TITLES.len() - usize::from(!has_regions);
    let rows = list.budgets.iter().map(|balance| {
        let cells = [
            text(&balance.tenant),
            text(&balance.month),
            dollars(balance.spent.cost_microusd),
            text(&balance.cost_microusd.map(dollars)),
            text(&balance.spent.tokens),
            text(&balance.tokens),
            text(&balance.on_exceeded),
            text(&balance.exceeded),
            text(&balance.region),
        ];
        cells.into_iter().take(columns)
    });
    table(&TITLES[..columns], rows);
    for region in &list.missing_regions {
        line(format!("region {} does not answer: its spend may be missing", text(region)));
    }
}
