//! Runs the checks of this machine, and collects those of the nodes.

use std::{path::Path, time::Duration};

use api::{
    cache::CacheList,
    cluster::ClusterStatus,
    doctor::{DIAGNOSE, Diagnose, ExaminedNode, Finding, FindingStatus},
    error::FORBIDDEN,
    health::LACK_OF_FILES,
    sla::AlertList,
};
use serde::Serialize;
use server::Config;

use super::Options;
use crate::client::{Client, Problem};

/// Time limit of a request. All are sent at once, and a node answers sooner even if the others hang.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(9_500);
/// The check of the file on this machine.
pub(super) const CONFIGURATION: &str = "configuration";

/// Everything that the doctor has found.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// The worst verdict. Skipped checks do not count.
    pub(super) status: FindingStatus,
    pub(super) checks: Vec<Finding>,
    pub(super) nodes: Vec<ExaminedNode>,
}

pub(super) async fn run(client: &Client, options: &Options) -> Report {
    let (mut checks, config) = check_this_machine(options.config.as_deref());
    let ready = client.call(&api::health::READY).timeout(REQUEST_TIMEOUT);
    let cluster = client.call(&api::cluster::GET).timeout(REQUEST_TIMEOUT);
    let caches = client.call(&api::cache::GET).timeout(REQUEST_TIMEOUT);
    let alerts = client.call(&api::sla::ALERTS).timeout(REQUEST_TIMEOUT);
    let diagnosis = client.call(&DIAGNOSE).body(&Diagnose { probe: options.probe }).timeout(REQUEST_TIMEOUT);
    // The first request finds a node that responds, among several in --url.
    let ready = ready.send().await;
    let is_reached = ready.as_ref().err().is_none_or(|error| error.is::<Problem>());
    if let Some(error) = ready.as_ref().err().filter(|error| error.to_string().contains(LACK_OF_FILES)) {
        let remedy = "close idle clients, or raise the hard limit (LimitNOFILE in systemd) and restart";
        checks.push(Finding::failed("open files", format!("not ready: {error:#}"), remedy));
        checks.push(Finding::skipped("cluster", "not checked, because the node refuses connections"));
        return Report::new(checks, Vec::new());
    }
    checks.push(match ready {
        Ok(response) => Finding::ok("node", response.body.status),
        Err(error) if is_reached => {
            Finding::failed("node", format!("not ready: {error:#}"), "GET /health/ready says why")
        }
        Err(error) => {
            let remedy = "start the node, or name another one in --url; if it runs, read its log";
            Finding::failed("node", format!("{error:#}"), remedy)
        }
    });
    if !is_reached {
        checks.push(Finding::skipped("cluster", "not checked, because no node responds"));
        return Report::new(checks, Vec::new());
    }
    let (cluster, caches, alerts, diagnosis) =
        tokio::join!(cluster.send(), caches.send(), alerts.send(), diagnosis.send());

    match &cluster {
        Ok(cluster) => checks.extend(check_circuits(&cluster.body)),
        Err(error)
            if error.downcast_ref::<Problem>().is_some_and(|problem| problem.code == FORBIDDEN.name) =>
        {
            checks.push(Finding::skipped("circuits of providers", format!("{error:#}")));
        }
        Err(error) => checks.push(not_checked("circuits of providers", error)),
    }
    // Without a file, a REDIS_URL in this shell may well be meant for another program.
    let has_redis = options.config.is_some() && config.is_some_and(|config| config.redis.is_some());
    match caches {
        Ok(caches) => {
            checks.extend(check_redis(&caches.body, cluster.as_ref().ok().map(|reply| &reply.body)))
        }
        // Only admins may ask, and nothing says that there is a Redis.
        Err(error) if !has_redis && error.is::<Problem>() => {
            checks.push(Finding::skipped("Redis", format!("if there is one: {error:#}")));
        }
        Err(error) => checks.push(not_checked("Redis", &error)),
    }
    match alerts {
        Ok(alerts) => checks.extend(check_alerts(&alerts.body)),
        Err(error) => checks.push(Finding::skipped("alert", format!("{error:#}"))),
    }
    let mut nodes = Vec::new();
    match diagnosis {
        Ok(diagnosis) => {
            checks.extend(diagnosis.body.checks);
            nodes = diagnosis.body.nodes;
        }
        Err(error) => checks.push(without_diagnosis(&error)),
    }
    Report::new(checks, nodes)
}

impl Report {
    fn new(checks: Vec<Finding>, nodes: Vec<ExaminedNode>) -> Self {
        let verdicts =
            checks.iter().map(|check| check.status).filter(|status| *status != FindingStatus::Skipped);
        Self { status: verdicts.max().unwrap_or(FindingStatus::Ok), checks, nodes }
    }
}

fn not_checked(check: &str, error: &anyhow::Error) -> Finding {
    Finding::failed(check, format!("not checked: {error:#}"), "check --url and --token")
}

/// A tenant's token leaves the cluster unexamined, which is no fault of the cluster.
fn without_diagnosis(error: &anyhow::Error) -> Finding {
    match error.downcast_ref::<Problem>().map(|problem| problem.code.as_str()) {
        Some(code) if code == FORBIDDEN.name => {
            Finding::skipped("cluster", format!("{error:#}")).with_remedy("pass a token with `admin = true`")
        }
        _ => not_checked("cluster", error),
    }
}

/// Checks the configuration and the environment with which a node would start here.
fn check_this_machine(path: Option<&Path>) -> (Vec<Finding>, Option<Config>) {
    let config = Config::load(path);
    let mut checks = vec![match &config {
        Ok(_) => Finding::ok(CONFIGURATION, "valid"),
        Err(error) => {
            Finding::failed(CONFIGURATION, error.to_string(), "correct it, and run `orchestra config check`")
        }
    }];
    checks.push(
        match config
            .as_ref()
            .map_or_else(|_| Config::unknown_variables(), Config::unread_variables)
            .as_slice()
        {
            [] => Finding::ok("environment", "no unknown variables"),
            unknown => {
                let detail = format!("unknown variables: {}", unknown.join(", "));
                // The other prefix belongs to another program, which may well know them.
                let is_ours = unknown.iter().any(|name| name.starts_with("ORCHESTRA_"));
                let finding = if is_ours { Finding::failed } else { Finding::warning };
                finding("environment", detail, "correct their names, or unset them")
            }
        },
    );
    let Ok(config) = config else { return (checks, None) };
    for warning in config.warnings() {
        checks.push(Finding::warning(CONFIGURATION, warning, "correct it, unless it is meant"));
    }
    // Without a file, the nodes may well have providers that this machine knows nothing of.
    if path.is_some() {
        checks.push(match config.providers.len() {
            0 if config.simulates() => {
                Finding::ok("providers", "none configured; using the simulated vendor")
            }
            0 => Finding::ok("providers", "none configured; agent steps fail, except under `orchestra dev`"),
            count => Finding::ok("providers", format!("{count} configured")),
        });
    }
    let providers = config.providers.iter();
    for (name, variable) in providers
        .flat_map(|(name, provider)| provider.secret_variables().map(move |variable| (name, variable)))
        // The nodes check what references lead to, with their own credentials.
        .filter(|(_, variable)| !server::is_reference(variable))
    {
        let is_set =
            std::env::var_os(variable).is_some() || std::env::var_os(format!("{variable}_FILE")).is_some();
        let finding = if is_set {
            Finding::ok("key of provider", format!("{variable} is set"))
        } else {
            let detail = format!("neither {variable} nor {variable}_FILE is set");
            Finding::failed("key of provider", detail, "set one of them before you start a node here")
        };
        checks.push(finding.about(name));
    }
    (checks, Some(config))
}

fn check_circuits(status: &ClusterStatus) -> Vec<Finding> {
    let findings = status.providers.iter().map(|provider| {
        let detail = format!("circuit {}", provider.circuit);
        let finding = if provider.circuit == "closed" {
            Finding::ok("provider", detail)
        } else {
            Finding::failed(
                "provider",
                detail,
                "calls resume when the vendor recovers; --probe shows its error",
            )
        };
        finding.about(&provider.name)
    });
    findings.collect()
}

fn check_redis(caches: &CacheList, cluster: Option<&ClusterStatus>) -> Vec<Finding> {
    let name = |id: u64| {
        let member = cluster.and_then(|cluster| cluster.nodes.iter().find(|member| member.id == id));
        member.map_or_else(|| id.to_string(), |member| member.name.clone())
    };
    let mut findings = Vec::new();
    for cache in &caches.nodes {
        let Some(redis) = &cache.redis else { continue };
        let finding = match &redis.error {
            Some(error) => Finding::failed(
                "Redis",
                error.as_str(),
                "start Redis, or correct [redis]; the node reconnects",
            ),
            None => Finding::ok("Redis", format!("connected, version {}", redis.version)),
        };
        findings.push(finding.on_node(&name(cache.node)));
    }
    if !findings.is_empty() {
        let missing = Finding::failed("Redis", "not checked: the node does not respond", "start the node");
        findings.extend(caches.nodes_missing.iter().map(|node| missing.clone().on_node(&name(*node))));
    }
    findings
}

/// Alerts only warn: they look back over minutes or days, so their cause may be gone.
fn check_alerts(list: &AlertList) -> Vec<Finding> {
    let firing = list.alerts.iter().filter(|alert| alert.state == "firing").map(|alert| {
        let remedy = match (&alert.runbook_url, alert.action.as_str()) {
            (Some(url), _) => format!("follow {url}"),
            (None, "") => "run `orchestra sla alerts --active`".to_owned(),
            (None, action) => action.to_owned(),
        };
        let region = alert.region.as_ref().map(|region| format!(" in {region}")).unwrap_or_default();
        Finding::warning("alert", format!("fires{region}: {}", alert.when), remedy).about(&alert.alert)
    });
    let firing: Vec<_> = firing.collect();
    if firing.is_empty() { vec![Finding::ok("alert", "none fires")] } else { firing }
}
