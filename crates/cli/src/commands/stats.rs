//! `sessions stats`.

use std::collections::{BTreeMap, HashMap};

use api::{
    Text,
    sessions::{ListQuery, Summary},
    workflows,
};
use ids::Digest;
use machine::SessionStatus;
use serde::Serialize;
use serde_json::json;

use super::{budget::dollars, merged::warn_of_missing, search::search, sla::duration};
use crate::{
    Remote,
    client::{Client, Problem},
    output::{Format, json as print_json, line, table, text},
};

const TITLES: [&str; 9] =
    ["workflow", "version", "sessions", "completed", "failed", "P50", "P95", "tokens", "cost"];
/// Maximum number of workflows whose versions are looked up. Inline workflows may each have a name of their own.
const LOOKUPS_MAX: usize = 100;

/// The sessions of one version of a workflow.
#[derive(Serialize)]
struct Stats<'a> {
    workflow: &'a str,
    definition: Text<Digest>,
    /// `None` unless the definition is one of the versions that are kept.
    version: Option<u32>,
    sessions: usize,
    completed: usize,
    failed: usize,
    /// Percentiles of the time from start to completion.
    p50_ms: Option<f64>,
    p95_ms: Option<f64>,
    /// These include what children have used.
    tokens: u64,
    cost_microusd: u64,
}

pub(super) async fn run(query: ListQuery, remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let page = search(&client, &query).await?.body;
    let mut groups: BTreeMap<&str, BTreeMap<Digest, Vec<&Summary>>> = BTreeMap::new();
    for session in &page.sessions {
        groups.entry(&session.workflow).or_default().entry(session.definition.0).or_default().push(session);
    }
    let mut all = Vec::new();
    for (index, (workflow, definitions)) in groups.iter().enumerate() {
        let versions = if index < LOOKUPS_MAX { versions(&client, workflow).await? } else { HashMap::new() };
        for (definition, sessions) in definitions {
            all.push(Stats::new(workflow, (*definition, versions.get(definition).copied()), sessions));
        }
    }
    all.sort_by_key(|stats| (stats.workflow, stats.version));
    if remote.output == Format::Json {
        print_json(&json!({"workflows": all, "truncated": page.next_cursor.is_some()}));
    } else {
        table(&TITLES, all.iter().map(Stats::row));
        if page.next_cursor.is_some() {
            line(format!("only the newest {} sessions are counted: raise --limit", page.sessions.len()));
        }
    }
    warn_of_missing(&page.missing_regions, "sessions");
    Ok(())
}

/// The number of each version that is kept; none for an inline workflow, or without the right to read workflows.
async fn versions(client: &Client, workflow: &str) -> anyhow::Result<HashMap<Digest, u32>> {
    match client.call(&workflows::GET).path(workflow).send_when_allowed().await {
        Ok(found) => {
            Ok(found.body.versions.iter().rev().map(|kept| (kept.definition.0, kept.version)).collect())
        }
        Err(error) if error.is::<Problem>() => Ok(HashMap::new()),
        Err(error) => Err(error),
    }
}

impl<'a> Stats<'a> {
    fn new(workflow: &'a str, (definition, version): (Digest, Option<u32>), sessions: &[&Summary]) -> Self {
        let with = |status| sessions.iter().filter(move |session| session.status.0 == status);
        let took = |session: &&Summary| Some(session.ended_at?.since(session.created_at.0));
        let mut durations: Vec<_> = with(SessionStatus::Completed).filter_map(took).collect();
        durations.sort_unstable();
        let percentile = |percent: usize| {
            let rank = (durations.len() * percent).div_ceil(100).checked_sub(1)?;
            Some(durations[rank].as_secs_f64() * 1e3)
        };
        let sum = |amount: fn(&Summary) -> u64| {
            sessions.iter().map(|session| amount(session)).fold(0, u64::saturating_add)
        };
        Self {
            workflow,
            definition: Text(definition),
            version,
            sessions: sessions.len(),
            completed: durations.len(),
            failed: with(SessionStatus::Failed).count(),
            p50_ms: percentile(50),
            p95_ms: percentile(95),
            tokens: sum(|session| session.usage.tokens_in.saturating_add(session.usage.tokens_out)),
            cost_microusd: sum(|session| session.usage.cost_microusd),
        }
    }

    fn row(&self) -> [String; TITLES.len()] {
        [
            text(self.workflow),
            self.version
                .map_or_else(|| format!("{:.8}", self.definition.to_string()), |version| text(&version)),
            text(&self.sessions),
            text(&self.completed),
            text(&self.failed),
            text(&self.p50_ms.map(duration)),
            text(&self.p95_ms.map(duration)),
            text(&self.tokens),
            dollars(self.cost_microusd),
        ]
    }
}
