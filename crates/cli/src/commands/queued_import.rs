//! `import --from`: starts a session for each task that waits in the Redis of another system.

use std::{collections::BTreeMap, process::ExitCode, time::Duration};

use anyhow::{Context as _, anyhow};
use api::{
    schedules::{self, SetBody},
    sessions::{START, StartRequest},
    workflows,
};
use clap::{Args, ValueEnum};
use import::queued::{self, Queue};
use redis_tier::{Certificates, Foreign, Options};
use serde_json::json;

use crate::{
    Remote,
    client::{Client, Problem},
    output::{Format, line, text, warn},
};

const REDIS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, ValueEnum)]
enum System {
    Agentexec,
    Oao,
}

#[derive(Debug, Args)]
pub(crate) struct QueuedArgs {
    /// Instead of an export: the tasks that wait in the Redis of this system, which is only read. Repeating the command
    /// starts none of them twice. Exit code 3 if any cannot be imported.
    #[arg(long, value_enum)]
    from: Option<System>,
    /// The key of its queue, if that is not `agentexec_tasks` or `oao_jobs`.
    #[arg(long, value_name = "KEY", requires = "from")]
    queue_key: Option<String>,
    /// AGENTEXEC_KEY_PREFIX, under which its schedules are.
    #[arg(long, value_name = "PREFIX", requires = "from", default_value = "agentexec")]
    key_prefix: String,
    /// AGENTEXEC_SCHEDULER_TIMEZONE.
    #[arg(long, value_name = "ZONE", requires = "from", default_value = "UTC")]
    time_zone: String,
}

impl QueuedArgs {
    pub(super) fn is_given(&self) -> bool {
        self.from.is_some()
    }
}

struct Importer {
    client: Client,
    format: Format,
    imported: u64,
    lost: u64,
}

pub(super) async fn import(url: &str, args: &QueuedArgs, remote: &Remote) -> anyhow::Result<ExitCode> {
    let location = url.parse().context("expected the URL of Redis, such as redis://localhost:6379/0")?;
    let options = Options { location, timeout: REDIS_TIMEOUT, certificates: Certificates::default() };
    let failed = |error: String| anyhow!("Redis: {error}");
    let mut redis = Foreign::connect(options).await.map_err(failed)?;
    let (queue, name, default_key) = match args.from {
        Some(System::Oao) => (Queue::Oao, "oao", "oao_jobs"),
        _ => (Queue::Agentexec, "agentexec", "agentexec_tasks"),
    };
    let key = args.queue_key.as_deref().unwrap_or(default_key);
    let others = if queue == Queue::Oao { "oao_processing:".to_owned() } else { format!("{key}:") };
    let mut importer = Importer { client: remote.client()?, format: remote.output, imported: 0, lost: 0 };
    for list in redis.lists(&others).await.map_err(failed)?.iter().map(String::as_str).chain([key]) {
        let mut items: Vec<_> = redis.items(list).await.map_err(failed)?.into_iter().enumerate().collect();
        // The workers of agentexec take from the right, and so do those of OAO, although that is its newest job.
        if queue == Queue::Agentexec {
            items.reverse();
        }
        let lock_key = list.strip_prefix(&others).filter(|_| queue == Queue::Agentexec);
        for (index, item) in items {
            let result = importer.start(name, queue.work(&item), lock_key).await;
            importer.count(&format!("{list}[{index}]"), result)?;
        }
    }
    if queue == Queue::Agentexec {
        let key = format!("{}:schedules:data", args.key_prefix);
        for (field, item) in redis.fields(&key).await.map_err(failed)? {
            let result = importer.schedule(queued::schedule(&field, &item), &args.time_zone).await;
            importer.count(&format!("{key}[{field}]"), result)?;
        }
    }
    if importer.imported + importer.lost == 0 {
        warn(&format!("nothing is queued under `{key}`; check the database in the URL, and --queue-key"));
    }
    if importer.format != Format::Json {
        line(format!("{} imported, {} lost", importer.imported, importer.lost));
    }
    Ok(if importer.lost == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

/// The outer error ends the import, and the inner one concerns one item.
type Outcome = anyhow::Result<Result<(), String>>;

/// Tells a refusal of the item from a failure of the cluster.
fn refusal(error: anyhow::Error) -> Outcome {
    let is_about_item = error.downcast_ref().is_some_and(|problem: &Problem| {
        ["invalid_", "idempotency_key_reused", "too_large"].iter().any(|code| problem.code.contains(code))
    });
    if is_about_item { Ok(Err(format!("{error:#}"))) } else { Err(error) }
}

impl Importer {
    fn count(&mut self, place: &str, outcome: Outcome) -> anyhow::Result<()> {
        match outcome.with_context(|| format!("{}: repeat the command to import the rest", text(place)))? {
            Ok(()) => self.imported += 1,
            Err(reason) => {
                self.lost += 1;
                warn(&format!("{}: lost: {}", text(place), text(&reason)));
            }
        }
        Ok(())
    }

    async fn start(
        &self,
        system: &str,
        work: Result<queued::Work, String>,
        lock_key: Option<&str>,
    ) -> Outcome {
        let work = match work {
            Ok(work) => work,
            Err(reason) => return Ok(Err(reason)),
        };
        let body = StartRequest {
            workflow: Some(work.workflow()),
            input: work.input,
            labels: BTreeMap::from([(format!("{system}_id"), work.id.clone())]),
            lock_key: lock_key.map(str::to_owned),
            ..StartRequest::default()
        };
        let start = self.client.call(&START).idempotency_key(&format!("{system}/{}", work.id)).body(&body);
        let started = match start.send_when_allowed().await {
            Ok(started) => started,
            Err(error) => return refusal(error),
        };
        match self.format {
            Format::Json => line(json!({"id": work.id, "session": started.body.id})),
            Format::Table | Format::Markdown => {
                line(format!("{} -> {}", text(&work.id), text(&started.body.id)))
            }
        }
        Ok(Ok(()))
    }

    /// Leaves a schedule or a workflow of the same name as it is.
    async fn schedule(&self, schedule: Result<queued::Schedule, String>, time_zone: &str) -> Outcome {
        let queued::Schedule { work, cron, runs, labels } = match schedule {
            Ok(schedule) => schedule,
            Err(reason) => return Ok(Err(reason)),
        };
        let is_missing = |error: &anyhow::Error| {
            error
                .downcast_ref()
                .is_some_and(|problem: &Problem| ["not_found", "unknown_workflow"].contains(&&*problem.code))
        };
        let set = async {
            match self.client.call(&schedules::GET).path(&work.id).send_when_allowed().await {
                Err(error) if is_missing(&error) => {}
                found => return found.map(drop),
            }
            if self
                .client
                .call(&workflows::GET)
                .path(&work.queue)
                .send_when_allowed()
                .await
                .is_err_and(|e| is_missing(&e))
            {
                let source = workflow::yaml::write(&work.workflow());
                self.client
                    .call(&workflows::APPLY)
                    .bytes("application/yaml", source)
                    .send_when_allowed()
                    .await?;
            }
            let body = SetBody {
                cron,
                time_zone: time_zone.to_owned(),
                workflow: work.queue.clone(),
                input: work.input.clone(),
                labels: labels.into_iter().collect(),
                budget: None,
                durability: None,
                overlap: true,
                skip_missed: false,
                max_runs: runs.into(),
            };
            self.client.call(&schedules::SET).path(&work.id).body(&body).send_when_allowed().await.map(drop)
        };
        if let Err(error) = Box::pin(set).await {
            return refusal(error);
        }
        match self.format {
            Format::Json => line(json!({"schedule": work.id})),
            Format::Table | Format::Markdown => line(format!("schedule {}", work.id)),
        }
        Ok(Ok(()))
    }
}
