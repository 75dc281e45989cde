//! Clients of several tenants, which run sessions to every kind of end and keep a history of them.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use ids::{RegionId, SessionId, ShardId};
use serde_json::{Value, json};
use testkit::wait_until;
use tokio::{sync::watch, time::Instant};

use super::{
    site::{ADMIN, SHARDS, TENANTS, token},
    truth::{Labels, Loss, Session, TEAM, ends},
    vendor::{Mishap, Vendors, prompt},
};
use crate::cluster::agents::Client;

/// Timeout for a session to get somewhere. It outlasts every fault.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);
const TEAMS: [&str; 3] = ["red", "green", "blue"];
/// Number of clients that keep the cluster busy during a fault.
const BUSY_CLIENTS: usize = 3;
const PROBE: &str = "name: probe\nsteps:\n  - id: all\n    loop:\n      until: 'false'\n      \
     max_iterations: 10000\n      steps: [{id: next, wait: {signal: probe}}]\n";

/// What becomes of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Course {
    Complete,
    WithChildren,
    Fail,
    /// It fails, and completes after a retry.
    Retry,
    /// It fails, and fails again after a retry.
    RetryInVain,
    Approve,
    Reject,
    /// It is canceled while it waits for approval.
    Cancel,
    /// Its call hangs until the client goes on with it.
    Hang,
    /// It is canceled during a call.
    Stop,
}

impl Course {
    /// Those that a fault may hit at any moment.
    const ANY_TIME: [Self; 9] = [
        Self::Complete,
        Self::Stop,
        Self::WithChildren,
        Self::Fail,
        Self::Retry,
        Self::RetryInVain,
        Self::Approve,
        Self::Reject,
        Self::Cancel,
    ];

    fn workflow(self) -> &'static str {
        match self {
            Self::WithChildren => "report",
            Self::Approve | Self::Reject | Self::Cancel => "review",
            _ => "ask",
        }
    }

    fn ends(self) -> &'static [&'static str] {
        match self {
            Self::Complete | Self::WithChildren | Self::Approve | Self::Hang => &["session_completed"],
            Self::Fail | Self::Reject => &["session_failed"],
            Self::Retry => &["session_failed", "session_completed"],
            Self::RetryInVain => &["session_failed", "session_failed"],
            Self::Cancel | Self::Stop => &["session_canceled"],
        }
    }
}

fn workflows(version: u32) -> [Value; 3] {
    let agent = |role: &str| {
        let prompt = format!("{} version {version}", prompt(role));
        json!({"id": role, "agent": {"role": role, "prompt": prompt}})
    };
    let child = |id: &str| {
        let input = format!("{{'key': input.key + '.{id}'}}");
        json!({"id": id, "child": {"workflow": "ask", "input": input}})
    };
    let approval = json!({"id": "sign_off", "wait": {"approval": "writer"}});
    let retry = json!({"max_attempts": 2, "backoff": "constant", "delay": "20ms"});
    [
        json!({"name": "ask", "retry": retry, "steps": [agent("writer")]}),
        json!({"name": "review", "steps": [agent("writer"), approval, agent("auditor")]}),
        json!({"name": "report", "steps": [agent("auditor"), child("first"), child("second")]}),
    ]
}

fn labels(region: RegionId, (tenant, team): (&str, &str), (workflow, version): (&str, u32)) -> Labels {
    let labels = [("tenant", tenant), ("workflow", workflow), ("root_workflow", workflow), (TEAM, team)];
    labels
        .map(|(name, value)| (name, value.into()))
        .into_iter()
        .chain([("region", region.0.to_string()), ("version", version.to_string())])
        .collect()
}

/// A session that has been started, and that its client has yet to see to its end.
pub(super) struct Started {
    tenant: usize,
    course: Course,
    session: Session,
}

/// The clients, and their history.
pub(super) struct Load<'a> {
    vendors: &'a Vendors,
    region: RegionId,
    admin: Client,
    /// One for each of [`TENANTS`].
    clients: Vec<Client>,
    version: Cell<u32>,
    started: Cell<usize>,
    sessions: RefCell<Vec<Session>>,
}

impl<'a> Load<'a> {
    /// `urls` has the nodes that are in rotation.
    pub(super) fn new(
        vendors: &'a Vendors,
        region: RegionId,
        urls: &watch::Receiver<Vec<String>>,
    ) -> anyhow::Result<Self> {
        let client = |tenant: &str| {
            let urls = urls.clone();
            Client::new(move || urls.borrow().clone(), Some(&token(tenant)), None)
        };
        Ok(Self {
            vendors,
            region,
            admin: client(ADMIN)?,
            clients: TENANTS.into_iter().map(client).collect::<anyhow::Result<_>>()?,
            version: Cell::new(0),
            started: Cell::new(0),
            sessions: RefCell::default(),
        })
    }

    /// The history. It is complete while no session is under way.
    pub(super) fn sessions(&self) -> Vec<Session> {
        self.sessions.borrow().clone()
    }

    /// Gives every workflow its next version. No session may be under way.
    pub(super) async fn apply_next_version(&self) -> anyhow::Result<()> {
        self.version.update(|version| version + 1);
        for client in &self.clients {
            for workflow in workflows(self.version.get()) {
                client.apply(workflow.to_string()).await?;
            }
        }
        Ok(())
    }

    /// Starts a session in each shard that takes signals for ever, and returns their ids.
    pub(super) async fn start_probed(&self) -> anyhow::Result<Vec<String>> {
        self.admin.apply(PROBE.to_owned()).await?;
        let mut ids = Vec::new();
        for shard in 0..SHARDS {
            let id = SessionId::new(self.region, ShardId(shard), 1).to_string();
            self.admin.post("/v1/sessions", None, &json!({"workflow": "probe", "id": id})).await?;
            let labels = labels(self.region, (ADMIN, ""), ("probe", 1));
            self.sessions.borrow_mut().push(Session {
                id: id.clone(),
                key: id.clone(),
                labels,
                events: Vec::new(),
                loss: None,
            });
            ids.push(id);
        }
        Ok(ids)
    }

    /// Runs a session of every course for each tenant, all at once.
    pub(super) async fn run_each_course(&self) -> anyhow::Result<()> {
        let all = Course::ANY_TIME
            .into_iter()
            .flat_map(|course| (0..TENANTS.len()).map(move |tenant| (tenant, course)));
        try_join_all(all.map(|(tenant, course)| self.run(tenant, course))).await.map(drop)
    }

    /// Runs each course and signals the probed sessions, all of which a takeover is about to lose.
    pub(super) async fn run_lost(&self) -> anyhow::Result<()> {
        let kept = self.sessions();
        self.run_each_course().await?;
        self.sessions.borrow_mut()[kept.len()..]
            .iter_mut()
            .for_each(|session| session.loss = Some(Loss::Whole));
        for (index, session) in
            kept.iter().enumerate().filter(|(_, session)| session.labels["tenant"] == ADMIN)
        {
            self.admin
                .post(&format!("/v1/sessions/{}/signal", session.id), None, &json!({"name": "probe"}))
                .await?;
            self.sessions.borrow_mut()[index].loss = Some(Loss::Signals);
        }
        Ok(())
    }

    /// Runs sessions until `is_over` is set. If the fault `loses_calls`, none is canceled during a call: no repeated
    /// attempt would tell of that one.
    pub(super) async fn keep_busy(&self, is_over: &Cell<bool>, loses_calls: bool) -> anyhow::Result<()> {
        let client = async |client: usize| {
            let courses = Course::ANY_TIME.into_iter().cycle().skip(3 * client);
            let courses = courses.filter(|course| !(loses_calls && *course == Course::Stop));
            for course in courses.take_while(|_| !is_over.get()) {
                self.run(client % TENANTS.len(), course).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..BUSY_CLIENTS).map(client)).await.map(drop)
    }

    /// Starts a session in each shard, and waits until its call is in flight. It stays so until [`Load::finish`].
    pub(super) async fn start_hanging(&self) -> anyhow::Result<Vec<Started>> {
        let start =
            |shard| self.start(usize::from(shard) % TENANTS.len(), Course::Hang, Some(ShardId(shard)));
        try_join_all((0..SHARDS).map(start)).await
    }

    async fn run(&self, tenant: usize, course: Course) -> anyhow::Result<()> {
        Box::pin(self.finish(self.start(tenant, course, None).await?)).await
    }

    async fn start(&self, tenant: usize, course: Course, shard: Option<ShardId>) -> anyhow::Result<Started> {
        let number = self.started.replace(self.started.get() + 1);
        let (key, team) = (format!("{course:?}-{}-{number}", self.region.0), TEAMS[number % TEAMS.len()]);
        let mishap = match course {
            Course::Fail | Course::Retry | Course::RetryInVain => Some(Mishap::BreakOff),
            Course::Hang | Course::Stop => Some(Mishap::Hang),
            _ => None,
        };
        if let Some(mishap) = mishap {
            self.vendors.begin_mishap(&key, mishap);
        }
        let mut body =
            json!({"workflow": course.workflow(), "input": {"key": key}, "labels": {"team": team}});
        let id = if let Some(shard) = shard {
            let id = SessionId::new(self.region, shard, number as u128).to_string();
            body["id"] = id.as_str().into();
            self.clients[tenant].post("/v1/sessions", None, &body).await.map(|_| id)?
        } else {
            self.clients[tenant].start(&key, &body).await?
        };
        if mishap == Some(Mishap::Hang) {
            let is_called = async || self.vendors.has_billed(&key).then_some(());
            wait_until(&format!("the call of {id} ({key})"), TIMEOUT, is_called).await?;
        }
        let labels = labels(self.region, (TENANTS[tenant], team), (course.workflow(), self.version.get()));
        Ok(Started { tenant, course, session: Session { id, key, labels, events: Vec::new(), loss: None } })
    }

    /// Takes a session along its course, and adds it and its children to the history.
    pub(super) async fn finish(
        &self,
        Started { tenant, course, mut session }: Started,
    ) -> anyhow::Result<()> {
        let (client, id, key) = (&self.clients[tenant], &session.id, &session.key);
        let act = async |action: &str, body: Value| {
            client.post(&format!("/v1/sessions/{id}/{action}"), Some(&format!("{action}-{key}")), &body).await
        };
        match course {
            Course::Complete | Course::WithChildren | Course::Fail => {}
            Course::Retry | Course::RetryInVain => {
                until_events(client, id, |events| !ends(events).is_empty()).await?;
                if course == Course::Retry {
                    self.vendors.end_mishap(key);
                }
                act("retry", json!({})).await?;
            }
            Course::Approve | Course::Reject | Course::Cancel => {
                until_events(client, id, |events| events.iter().any(|event| event["type"] == "wait_started"))
                    .await?;
                let (action, body) = match course {
                    Course::Approve => ("approve", json!({"decision": "approve"})),
                    Course::Reject => ("approve", json!({"decision": "reject", "reason": "no"})),
                    _ => ("cancel", json!({})),
                };
                act(action, body).await?;
            }
            Course::Hang => self.vendors.end_mishap(key),
            Course::Stop => {
                act("cancel", json!({})).await?;
                let is_counted = async || {
                    let found = client.get(&format!("/v1/sessions/{id}")).await.ok()?;
                    (found["usage"]["tokens_in"].as_u64()? > 0).then_some(())
                };
                wait_until(&format!("the stopped call of {id} to count"), TIMEOUT, is_counted).await?;
                self.vendors.end_mishap(key);
            }
        }
        let events = until_events(client, id, |events| ends(events).len() >= course.ends().len()).await?;
        ensure!(ends(&events) == course.ends(), "{id} ({key}) has the events {}", json!(events));
        for child in events.iter().filter_map(|event| event["data"]["child"].as_str()) {
            let events = client.events(child).await?;
            let key = events.first().and_then(|event| event["data"]["input"]["key"].as_str());
            let key = key.with_context(|| format!("the child {child} has no key"))?.to_owned();
            let mut labels = session.labels.clone();
            labels.insert("workflow", "ask".to_owned());
            self.sessions.borrow_mut().push(Session {
                id: child.to_owned(),
                key,
                labels,
                events,
                loss: None,
            });
        }
        session.events = events;
        self.sessions.borrow_mut().push(session);
        Ok(())
    }
}

/// Waits until the events of a session fulfill a condition, and returns them.
async fn until_events(
    client: &Client,
    id: &str,
    holds: impl Fn(&[Value]) -> bool,
) -> anyhow::Result<Vec<Value>> {
    let began = Instant::now();
    loop {
        tokio::time::sleep(POLL).await;
        let events = client.events(id).await?;
        if holds(&events) {
            return Ok(events);
        }
        ensure!(began.elapsed() < TIMEOUT, "{id} is stuck after the events {}", json!(events));
    }
}
