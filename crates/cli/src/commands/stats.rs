//! `sessions stats`.

use std::collections::{BTreeMap, HashMap};

use api::{
    Text,
    budgets::Spend,
    cost::{self, CostQuery},
    display::{dollars, duration},
    error,
    sessions::{ListQuery, SessionPage, Summary},
    workflows::{self, WorkflowVersion},
};
use ids::{Digest, SessionId};
use machine::SessionStatus;
use serde::Serialize;

use super::{
    merged::warn_of_missing,
    scores::{self, Mean},
    search::search,
};
use crate::{
    Remote,
    client::{Client, Problem},
    output::{Format, json as print_json, line, table, text},
};

const TITLES: [&str; 9] =
    ["workflow", "version", "sessions", "completed", "failed", "P50", "P95", "tokens", "cost"];
/// Maximum number of workflows whose versions are looked up. Inline workflows may each have a name of their own.
const LOOKUPS_MAX: usize = 100;
/// Number of sessions that are read, unless `--limit` says otherwise.
const SESSIONS_DEFAULT: usize = 10_000;

/// What the command prints.
#[derive(Default, Serialize)]
struct Report {
    workflows: Vec<Stats>,
    /// Whether older sessions are left out.
    truncated: bool,
    /// `ledger` or `sessions`.
    source: &'static str,
    /// The cost of calls that belong to no session, such as the embeddings of records. Only the ledger has it.
    outside_sessions_microusd: u64,
    #[serde(skip)]
    missing_regions: Vec<String>,
}

/// The sessions of one version of a workflow.
#[derive(Serialize)]
struct Stats {
    workflow: String,
    /// The ledger has no digests, so its rows have one only for a version that is kept.
    definition: Option<Text<Digest>>,
    version: Option<u32>,
    sessions: u64,
    completed: u64,
    failed: u64,
    canceled: u64,
    /// Further ends of sessions that were retried. Only the ledger has them.
    retried: Option<u64>,
    /// Percentiles of the time from start to completion.
    p50_ms: Option<f64>,
    p95_ms: Option<f64>,
    /// These are of the sessions' own calls, so that the rows add up.
    tokens: u64,
    cost_microusd: u64,
    /// The ledger has none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    scores: BTreeMap<String, Mean>,
}

pub(super) async fn run(
    filter: ListQuery,
    limit: Option<usize>,
    has_scores: bool,
    remote: &Remote,
) -> anyhow::Result<()> {
    let client = remote.client()?;
    let fits_ledger = limit.is_none()
        && !has_scores
        && filter == ListQuery { workflow: filter.workflow.clone(), ..ListQuery::default() };
    let counted = if fits_ledger { read_ledger(&client, filter.workflow.clone()).await? } else { None };
    let mut report = match counted {
        Some(report) => report,
        None => {
            read_sessions(&client, ListQuery { limit: limit.unwrap_or(SESSIONS_DEFAULT), ..filter }).await?
        }
    };
    report.workflows.sort_by(|a, b| (&a.workflow, a.version).cmp(&(&b.workflow, b.version)));
    if remote.output == Format::Json {
        print_json(&report);
    } else {
        let titles: Vec<_> = TITLES.into_iter().chain(has_scores.then_some("mean scores")).collect();
        let means = |stats: &Stats| scores::cell(stats.scores.iter().map(|(name, mean)| (name, mean.mean)));
        let rows = report.workflows.iter();
        table(&titles, rows.map(|stats| stats.row().into_iter().chain(has_scores.then(|| means(stats)))));
        if report.outside_sessions_microusd > 0 {
            line(format!("calls outside sessions: {}", dollars(report.outside_sessions_microusd)));
        }
        if report.truncated {
            let counted: u64 = report.workflows.iter().map(|stats| stats.sessions).sum();
            line(format!("only the newest {counted} sessions are counted: raise --limit"));
        }
    }
    warn_of_missing(&report.missing_regions, "sessions");
    Ok(())
}

/// Whether a request was refused with one of these codes.
fn has_code(error: &anyhow::Error, codes: &[&api::Code]) -> bool {
    error.downcast_ref().is_some_and(|problem: &Problem| codes.iter().any(|code| code.name == problem.code))
}

/// Counts all months that the ledger keeps. `None` if there is no ledger yet, or the token may not read it.
async fn read_ledger(client: &Client, workflow: Option<String>) -> anyhow::Result<Option<Report>> {
    let read = async {
        let ledger = client.call(&cost::LEDGER).send().await?.body;
        let (tenant, since) = (Some(ledger.tenant), Some(ledger.kept_since.to_string()));
        let query = CostQuery {
            since,
            tenant,
            workflow,
            by: Some("workflow,version".into()),
            ..CostQuery::default()
        };
        client.call(&cost::REPORT).query(&query).send().await
    };
    let cost = match read.await {
        Ok(reply) => reply.body,
        Err(error) if has_code(&error, &[error::NOT_SUPPORTED, error::NOT_FOUND, error::FORBIDDEN]) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let mut report = Report { source: "ledger", missing_regions: cost.missing_regions, ..Report::default() };
    let mut versions = Versions::default();
    for group in cost.groups {
        let (spent, sessions) = (group.figures.cost, group.figures.sessions.unwrap_or_default());
        let Some(workflow) = group.key["workflow"].as_str() else {
            report.outside_sessions_microusd += spent.cost_microusd;
            continue;
        };
        let version = group.key["version"].as_u64().and_then(|version| u32::try_from(version).ok());
        let kept = if version.is_some() { versions.get(client, workflow).await? } else { &[] };
        report.workflows.push(Stats {
            workflow: workflow.to_owned(),
            definition: kept.iter().find(|kept| Some(kept.version) == version).map(|kept| kept.definition),
            version,
            // Of sessions that began before the ledger, it has only the ends.
            sessions: sessions.started.max(sessions.completed + sessions.failed + sessions.canceled),
            completed: sessions.completed,
            failed: sessions.failed,
            canceled: sessions.canceled,
            retried: Some(sessions.retried),
            p50_ms: sessions.p50,
            p95_ms: sessions.p95,
            tokens: spent.tokens_in.saturating_add(spent.tokens_out),
            cost_microusd: spent.cost_microusd,
            scores: BTreeMap::new(),
        });
    }
    Ok(Some(report))
}

/// Counts the sessions that a query finds.
async fn read_sessions(client: &Client, query: ListQuery) -> anyhow::Result<Report> {
    let page = match search(client, &ListQuery { own_usage: true, ..query.clone() }).await {
        // A node of the previous release does not know `own_usage`.
        Err(error) if has_code(&error, &[error::INVALID_REQUEST]) => search(client, &query).await,
        found => found,
    };
    let SessionPage { mut sessions, next_cursor, missing_regions, .. } = page?.body;
    fill_own_usage(&mut sessions);
    let (mut versions, mut groups) = (Versions::default(), BTreeMap::<_, Vec<&Summary>>::new());
    for session in &sessions {
        let version = match session.version {
            Some(version) => Some(version),
            None => version_at_start(versions.get(client, &session.workflow).await?, session),
        };
        groups.entry((session.workflow.as_str(), version, session.definition)).or_default().push(session);
    }
    Ok(Report {
        workflows: groups.into_iter().map(|(key, sessions)| Stats::from_sessions(key, &sessions)).collect(),
        truncated: next_cursor.is_some(),
        source: "sessions",
        missing_regions,
        ..Report::default()
    })
}

/// Gives the sessions that lack an `own_usage` their usage without that of their listed children.
fn fill_own_usage(sessions: &mut [Summary]) {
    let total = |Summary { usage, .. }: &Summary| (usage.cost_microusd, usage.tokens_in + usage.tokens_out);
    let mut below: HashMap<SessionId, (u64, u64)> = HashMap::new();
    for session in &*sessions {
        let (Some(parent), (cost, tokens)) = (session.parent, total(session)) else { continue };
        let sum = below.entry(parent.0).or_default();
        *sum = (sum.0 + cost, sum.1 + tokens);
    }
    for session in sessions.iter_mut().filter(|session| session.own_usage.is_none()) {
        let ((cost, tokens), below) = (total(session), below.remove(&session.id.0).unwrap_or_default());
        let (cost_microusd, tokens) = (cost.saturating_sub(below.0), tokens.saturating_sub(below.1));
        session.own_usage = Some(Spend { cost_microusd, tokens });
    }
}

/// The version of a session that does not name one. After a rollback several have its source, so the time decides.
fn version_at_start(kept: &[WorkflowVersion], session: &Summary) -> Option<u32> {
    let candidates = || kept.iter().filter(|kept| kept.definition == session.definition);
    let earlier = candidates().filter(|kept| kept.applied_at <= session.created_at).map(|kept| kept.version);
    // A correction gives a session a version that is younger than it.
    earlier.max().or_else(|| candidates().map(|kept| kept.version).min())
}

/// The versions that are kept of the workflows that were looked up so far.
#[derive(Default)]
struct Versions(HashMap<String, Vec<WorkflowVersion>>);

impl Versions {
    /// The versions of a workflow; none for an inline one, or without the right to read workflows.
    async fn get(&mut self, client: &Client, workflow: &str) -> anyhow::Result<&[WorkflowVersion]> {
        if !self.0.contains_key(workflow) && self.0.len() < LOOKUPS_MAX {
            let versions = match client.call(&workflows::GET).path(workflow).send_when_allowed().await {
                Ok(found) => found.body.versions,
                Err(error) if error.is::<Problem>() => Vec::new(),
                Err(error) => return Err(error),
            };
            self.0.insert(workflow.to_owned(), versions);
        }
        Ok(self.0.get(workflow).map(Vec::as_slice).unwrap_or_default())
    }
}

impl Stats {
    fn from_sessions(
        (workflow, version, definition): (&str, Option<u32>, Text<Digest>),
        sessions: &[&Summary],
    ) -> Self {
        let with = |status| sessions.iter().filter(move |session| session.status.0 == status);
        let elapsed =
            |session: &Summary| Some(session.ended_at?.since(session.created_at.0).as_secs_f64() * 1e3);
        let took = |session: &&Summary| session.working_ms.or_else(|| elapsed(session));
        let mut durations: Vec<_> = with(SessionStatus::Completed).filter_map(took).collect();
        durations.sort_unstable_by(f64::total_cmp);
        let percentile = |percent: usize| {
            let rank = (durations.len() * percent).div_ceil(100).checked_sub(1)?;
            Some(durations[rank])
        };
        let sum = |amount: fn(&Spend) -> u64| {
            sessions
                .iter()
                .filter_map(|session| session.own_usage.as_ref())
                .map(amount)
                .fold(0, u64::saturating_add)
        };
        Self {
            workflow: workflow.to_owned(),
            definition: Some(definition),
            version,
            sessions: sessions.len() as u64,
            completed: durations.len() as u64,
            failed: with(SessionStatus::Failed).count() as u64,
            canceled: with(SessionStatus::Canceled).count() as u64,
            retried: None,
            p50_ms: percentile(50),
            p95_ms: percentile(95),
            tokens: sum(|spend| spend.tokens),
            cost_microusd: sum(|spend| spend.cost_microusd),
            scores: scores::means(sessions.iter().map(|session| &session.scores)),
        }
    }

    fn row(&self) -> [String; TITLES.len()] {
        let version = match (self.version, self.definition) {
            (None, Some(definition)) => format!("{:.8}", definition.to_string()),
            (version, _) => text(&version),
        };
        [
            text(&self.workflow),
            version,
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

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId, Timestamp};
    use serde_json::json;

    use super::*;

    fn session(number: u8, parent: Option<u8>, cost_microusd: u64) -> Summary {
        let id = |number: u8| Text(SessionId::new(RegionId(0), ShardId(0), number.into()));
        let at = Text(Timestamp::from_millis(number.into()));
        let usage = json!({"steps": 1, "tokens_in": 0, "tokens_out": 0, "cost_microusd": cost_microusd});
        let summary = json!({"id": id(number), "parent": parent.map(id), "status": "completed", "workflow": "w",
            "definition": Text(Digest([1; 32])), "durability": "local", "created_at": at, "updated_at": at,
            "labels": {}, "events": 2, "usage": usage});
        serde_json::from_value(summary).unwrap()
    }

    #[test]
    fn children_count_once_at_a_node_that_tells_no_own_usage() {
        let mut sessions = [session(1, None, 10), session(2, Some(1), 7), session(3, Some(2), 4)];
        fill_own_usage(&mut sessions);
        assert_eq!(sessions.map(|session| session.own_usage.unwrap().cost_microusd), [3, 3, 4]);
    }

    #[test]
    fn a_wait_for_a_person_is_in_no_percentile() {
        let ended_at = Some(Text(Timestamp::from_millis(3_600_000)));
        let approved = Summary { ended_at, working_ms: Some(20.0), ..session(1, None, 0) };
        assert_eq!(Stats::from_sessions(("w", None, approved.definition), &[&approved]).p95_ms, Some(20.0));
    }

    #[test]
    fn sessions_before_a_rollback_keep_their_version() {
        let kept = [(3, 1, 30), (2, 2, 20), (1, 1, 10)].map(|(version, source, at)| WorkflowVersion {
            version,
            definition: Text(Digest([source; 32])),
            applied_at: Text(Timestamp::from_millis(at)),
        });
        let versions = [5, 15, 35].map(|at| version_at_start(&kept, &session(at, None, 0)));
        assert_eq!(versions, [Some(1), Some(1), Some(3)]);
    }
}
