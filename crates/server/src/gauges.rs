//! Current state of this node, as gauges and metrics.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use consensus::Node;
use ids::Timestamp;
use sla::alert::{Gauge, Gauges};

use crate::{
    app::App,
    capacity::Usage,
    partner::{Lag, packet_loss_percent},
};

/// All gauges whose value is known.
pub(crate) fn collect(app: &App) -> Gauges {
    let mut gauges = Gauges::default();
    let load = app.sessions.workers().load();
    gauges.add(Gauge::QueueDepth, to_f64(load.waiting));
    gauges.add(Gauge::StrandedTasks, to_f64(app.sessions.workers().stranded()));
    if load.is_used {
        gauges.add(Gauge::Workers, to_f64(load.workers));
    }
    if let Some(share) = memory_share() {
        gauges.add(Gauge::ProcessMemoryShare, share);
    }
    if let Some(redis) = &app.redis {
        let status = redis.status();
        gauges.add(Gauge::RedisDown, to_f64(usize::from(status.error.is_some())));
        if status.info.memory_max > 0 {
            gauges.add(Gauge::RedisMemoryShare, status.info.memory_share());
        }
    }
    gauges.add(Gauge::WritesStopped, to_f64(usize::from(app.sessions.status().writes_stopped.is_some())));
    let ages = app.sessions.node().quorum_ages().into_values();
    gauges.add(Gauge::ShardsWithoutQuorum, to_f64(ages.filter(|age| !has_quorum(*age)).count()));
    if let Some(tls) = &app.tls {
        let material = tls.current();
        let now = app.sessions.node().clock().wall();
        let expiring = material.expiries().iter().filter(|of| seconds_left(of, now) < EXPIRES_SOON_SECONDS);
        gauges.add(Gauge::CertificatesExpiring, to_f64(expiring.count()));
    }
    if app.partner.is_some() {
        gauges.add(Gauge::GeoDegraded, to_f64(usize::from(app.sessions.is_degraded())));
    }
    if app.backups.is_enabled() {
        gauges.add(Gauge::BackupOverdue, to_f64(usize::from(app.backups.is_overdue())));
    }
    gauges
}

/// A certificate with less time left than this is due for renewal.
const EXPIRES_SOON_SECONDS: i64 = 30 * 86_400;

/// Seconds until a certificate expires.
fn seconds_left(of: &tls::Expiry, now: Timestamp) -> i64 {
    of.at.saturating_sub(i64::try_from(now.0 / 1_000_000).unwrap_or(i64::MAX))
}

/// Remaining validity of certificates, for `/metrics`.
pub(crate) fn certificates(app: &App) -> String {
    let mut text = String::new();
    let Some(tls) = &app.tls else { return text };
    let now = app.sessions.node().clock().wall();
    let name = "orchestra_certificate_expires_seconds";
    // Writing to a string does not fail.
    let _ = write!(text, "# HELP {name} Remaining validity of a certificate.\n# TYPE {name} gauge\n");
    for of in tls.current().expiries() {
        let _ = writeln!(text, "{name}{{name=\"{}\"}} {}", of.name, seconds_left(of, now));
    }
    text
}

/// Client connections, and evaluations that exceeded their limits, for `/metrics`.
pub(crate) fn connections(app: &App) -> String {
    let mut text = String::new();
    let ended = app.sessions.evaluations_ended();
    // Writing to a string does not fail.
    let _ = write!(
        text,
        "# HELP orchestra_evaluations_ended Evaluations that exceeded their limits.\n\
         # TYPE orchestra_evaluations_ended counter\norchestra_evaluations_ended_total {ended}\n\
         # HELP orchestra_connections Open client connections.\n# TYPE orchestra_connections gauge\n"
    );
    let listeners = ["http", "grpc"].into_iter().zip(&app.gates);
    for (name, gate) in listeners.clone() {
        let _ = writeln!(text, "orchestra_connections{{listener=\"{name}\"}} {}", gate.open());
    }
    let family = "orchestra_connections_refused";
    let _ = write!(text, "# HELP {family} Refused client connections.\n# TYPE {family} counter\n");
    for (name, gate) in listeners {
        let _ = writeln!(text, "{family}_total{{listener=\"{name}\"}} {}", gate.refused());
    }
    text
}

/// Logs which certificates are due for renewal, when the node starts and then daily.
pub(crate) async fn warn_of_certificates(app: Arc<App>) {
    let mut stopping = app.stopping.clone();
    let mut tick = tokio::time::interval(Duration::from_secs(86_400));
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            // An error means that the sender was dropped: the node has stopped.
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
        let Some(tls) = &app.tls else { return };
        let now = app.sessions.node().clock().wall();
        for of in tls.current().expiries() {
            let left = seconds_left(of, now);
            if left < EXPIRES_SOON_SECONDS {
                let days = left / 86_400;
                tracing::warn!(
                    certificate = of.name,
                    days,
                    "certificate expires soon; renew the file, it is reloaded automatically"
                );
            }
        }
    }
}

/// A leader that has not reached a quorum for this long may have lost it.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether a shard's leader has reached a quorum recently.
pub(crate) fn has_quorum(age: Option<Duration>) -> bool {
    age.is_some_and(|age| age <= QUORUM_TIMEOUT)
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^53")]
fn to_f64(count: usize) -> f64 {
    count as f64
}

/// Resident memory of the process in bytes, if the system reports it.
pub(crate) fn memory_bytes() -> Option<u64> {
    let statm = procfs::process::Process::myself().ok()?.statm().ok()?;
    Some(statm.resident * procfs::page_size())
}

/// Writes a metric family with one label, in the `OpenMetrics` format.
fn family(text: &mut String, (name, help): (&str, &str), label: &str, samples: Vec<(String, u64)>) {
    // Writing to a string does not fail.
    let _ = write!(text, "# HELP {name} {help}.\n# TYPE {name} gauge\n");
    for (of, value) in samples {
        let _ = writeln!(text, "{name}{{{label}=\"{of}\"}} {value}");
    }
}

/// Usage and limits of `[capacity]`, for `/metrics`.
pub(crate) fn capacity(app: &App) -> String {
    let (mut text, usage) = (String::new(), app.sessions.capacity_usage());
    if !usage.is_empty() {
        let samples =
            |value: fn(&Usage) -> u64| usage.iter().map(|of| (of.name.to_owned(), value(of))).collect();
        let help = "Usage of a resource that is limited in [capacity]";
        family(&mut text, ("orchestra_capacity_used", help), "of", samples(|of| of.used));
        family(
            &mut text,
            ("orchestra_capacity_limit", "Limit of a resource in [capacity]"),
            "of",
            samples(|of| of.limit),
        );
    }
    text
}

/// State of this node's replicas and databases, for `/metrics`.
pub(crate) fn node(node: &Node) -> String {
    let mut text = String::new();
    let of_shards = |value: &dyn Fn(&consensus::Group) -> Option<u64>| {
        let groups = node.groups().iter();
        groups.filter_map(|(shard, group)| Some((shard.0.to_string(), value(group)?))).collect::<Vec<_>>()
    };
    let mut shards = |name: &str, help: &str, value: &dyn Fn(&consensus::Group) -> Option<u64>| {
        family(&mut text, (&format!("orchestra_shard_{name}"), help), "shard", of_shards(value));
    };
    shards("led", "1 if this node leads the shard", &|group| Some(u64::from(group.leads())));
    shards("owned", "1 if this cluster owns the shard, 0 if it is the standby of another one", &|group| {
        Some(u64::from(group.is_owned()))
    });
    shards("term", "Raft term of the replica", &|group| Some(group.progress().term));
    shards("log_from", "First entry in the log of the replica", &|group| Some(group.progress().log_from));
    shards("committed", "Last entry that the replica knows to be committed", &|group| {
        group.progress().committed
    });
    shards("applied", "Last entry that the replica has applied", &|group| group.progress().applied);
    shards("commands_waiting", "Commands waiting to be proposed by this node", &|group| {
        u64::try_from(group.waiting()).ok()
    });
    let databases = node.databases();
    for (name, _) in &databases[0].1 {
        let value = |of: &[(&str, u64)]| of.iter().find(|(known, _)| known == name).map(|(_, value)| *value);
        let samples =
            databases.iter().filter_map(|(db, all)| Some(((*db).to_owned(), value(all)?))).collect();
        let help = "Property of the database, as reported by RocksDB";
        family(&mut text, (&format!("orchestra_rocksdb_{name}"), help), "db", samples);
    }
    text
}

/// How far the shards of a standby are behind their owner, for `/metrics`. Empty without a partner.
pub(crate) fn standby(app: &App) -> String {
    let Some(partner) = &app.partner else { return String::new() };
    let groups = app.sessions.node().groups().values().filter(|group| !group.is_owned());
    let lags: Vec<_> =
        groups.filter_map(|group| Some((group.shard().0.to_string(), partner.lag(group)?))).collect();
    let mut text = String::new();
    let mut add = |name: &str, help: &str, value: fn(&Lag) -> Option<u64>| {
        let samples = lags.iter().filter_map(|(shard, lag)| Some((shard.clone(), value(lag)?))).collect();
        family(&mut text, (&format!("orchestra_standby_{name}"), help), "shard", samples);
    };
    add("behind", "Entries of the shard's owner that this standby has not applied", |lag| Some(lag.entries));
    add("behind_bytes", "Approximate size of these entries", |lag| lag.bytes);
    add("behind_ms", "Milliseconds by which this standby is behind the shard's owner", |lag| Some(lag.ms));
    if let Some(percent) = packet_loss_percent(app) {
        let name = "orchestra_partner_packet_loss_percent";
        let help = "Packets to other clusters that were lost in about the last minute";
        // Writing to a string does not fail.
        let _ = write!(text, "# HELP {name} {help}.\n# TYPE {name} gauge\n{name} {percent}\n");
    }
    text
}

/// Queue and worker metrics, under the names used by the systems that this one replaces.
pub(crate) fn aliases(app: &App, running: i64) -> String {
    let load = app.sessions.workers().load();
    let (waiting, workers) = (load.waiting.to_string(), load.workers.to_string());
    let mut text = String::new();
    for (name, help, value) in [
        ("agentexec_queue_depth", "Alias: tasks waiting for a worker, in shards led by this node", &waiting),
        ("agentexec_active_workers", "Alias: workers connected to this node", &workers),
        ("oao_queue_size", "Alias: tasks waiting for a worker, in shards led by this node", &waiting),
        ("oao_active_agents", "Alias: work running or queued on this node", &running.to_string()),
    ] {
        // Writing to a string does not fail.
        let _ = write!(text, "# HELP {name} {help}.\n# TYPE {name} gauge\n{name} {value}\n");
    }
    text
}

/// Process metrics, under the names that Prometheus' own clients use. Empty if the system reports nothing.
pub(crate) fn process() -> String {
    let mut text = String::new();
    let Ok(process) = procfs::process::Process::myself() else { return text };
    let mut add = |name: &str, kind: &str, help: &str, value: String| {
        let suffix = if kind == "counter" { "_total" } else { "" };
        text.push_str(&format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{name}{suffix} {value}\n"));
    };
    if let Ok(stat) = process.stat() {
        let ticks = procfs::ticks_per_second();
        let cpu = to_f64(usize::try_from(stat.utime + stat.stime).unwrap_or(0))
            / to_f64(usize::try_from(ticks).unwrap_or(100));
        add("process_cpu_seconds", "counter", "CPU time", format!("{cpu:.2}"));
        let resident = stat.rss * procfs::page_size();
        add("process_resident_memory_bytes", "gauge", "Resident memory", resident.to_string());
        add("process_virtual_memory_bytes", "gauge", "Virtual memory", stat.vsize.to_string());
        add("process_threads", "gauge", "Threads", stat.num_threads.to_string());
    }
    if let Ok(open) = process.fd_count() {
        add("process_open_fds", "gauge", "Open file descriptors", open.to_string());
    }
    if let Ok(procfs::process::LimitValue::Value(most)) =
        process.limits().map(|limits| limits.max_open_files.soft_limit)
    {
        add("process_max_fds", "gauge", "Maximum number of open file descriptors", most.to_string());
    }
    if let Ok(io) = process.io() {
        add("process_read_bytes", "counter", "Bytes read from disks", io.read_bytes.to_string());
        add("process_written_bytes", "counter", "Bytes written to disks", io.write_bytes.to_string());
    }
    text
}

/// Share of the available memory in use: of the control group's limit, or of the machine's memory if that is less.
#[expect(clippy::cast_precision_loss, reason = "bytes of memory, far below 2^53")]
fn memory_share() -> Option<f64> {
    use procfs::Current as _;
    let of_group = std::fs::read_to_string("/sys/fs/cgroup/memory.max").ok();
    let of_group = of_group.and_then(|limit| limit.trim().parse().ok());
    let limit = of_group.unwrap_or(u64::MAX).min(procfs::Meminfo::current().ok()?.mem_total);
    Some(memory_bytes()? as f64 / limit as f64)
}

#[cfg(test)]
mod tests {
    #[test]
    fn memory_share_is_between_zero_and_one() {
        assert!(super::memory_share().is_some_and(|share| share > 0.0 && share < 1.0));
    }
}
