//! The turn of one system: it starts without data, is filled under full load, and is then measured without a pause.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::ensure;
use tokio::time::Instant;

use super::{
    load::{Load, System},
    orchestra::{Orchestra, Setup},
    usage::{Counters, Unused, directory_bytes},
    vendor::Vendor,
    work::Workload,
};

/// The load of a turn.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) clients: u16,
    /// From the end of the first sessions, one for each client, to the measurement.
    pub(crate) fill: Duration,
    pub(crate) measure: Duration,
}

/// The figures of a turn.
#[derive(Clone, Copy, Default)]
pub(crate) struct Turn {
    pub(crate) steps_per_second: f64,
    /// The median duration of the sessions that are not slow.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// Processor time per step, of all servers together.
    pub(crate) server_micros: f64,
    /// Processor time per step of the clients, and of the workers or the handler.
    pub(crate) application_micros: f64,
    pub(crate) vendor_micros: f64,
    /// Bytes per step and node that the device has written, if it has a counter.
    pub(crate) device_bytes: Option<f64>,
    /// Bytes per step and node that the servers have written.
    pub(crate) process_bytes: f64,
    /// Bytes per step between all processes.
    pub(crate) loopback_bytes: f64,
    /// The size of a node's data directory at the end.
    pub(crate) data_bytes: f64,
    /// The ended sessions that are stored at the end.
    pub(crate) kept: f64,
    /// Sessions that were removed, for each that ended.
    pub(crate) removed: f64,
    pub(crate) unused: Unused,
}

impl Turn {
    /// Bytes written per step and node. The device knows best: the counter of a process leaves out the file system's
    /// journal, and adds a whole folio of the page cache for each small append.
    pub(crate) fn disk_bytes(&self) -> f64 {
        self.device_bytes.unwrap_or(self.process_bytes)
    }
}

/// Turns bytes per step into bytes for each byte of a session's values.
pub(crate) fn per_value_byte(workload: Workload, bytes_per_step: f64) -> f64 {
    bytes_per_step * real(workload.steps()) / real(workload.session_bytes())
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
pub(crate) fn real(count: usize) -> f64 {
    count as f64
}

#[expect(clippy::cast_precision_loss, reason = "counts far below 2^52")]
pub(crate) fn growth(before: u64, after: u64) -> f64 {
    after.saturating_sub(before) as f64
}

/// Starts an Orchestra, and gives it a turn with the plain agent.
pub(crate) async fn of_orchestra(directory: &Path, setup: Setup, plan: Plan) -> anyhow::Result<Turn> {
    let vendor = Vendor::start(Workload::Agent)?;
    let system = Box::pin(Orchestra::start(directory, setup, &vendor)).await?;
    Box::pin(take(system, &vendor, plan)).await
}

/// Fills and measures a system that calls this vendor, and kills it.
pub(crate) async fn take(system: impl System, vendor: &Vendor, plan: Plan) -> anyhow::Result<Turn> {
    let (servers, workload, steps_at_start) = (system.servers()?, vendor.workload(), vendor.steps());
    let system = Arc::new(system);
    vendor.hold_slow_sessions(true);
    // Paced sessions that began together would stay in step, and a measurement might cut through their waves.
    let mut load = Load::start_over(&system, plan.clients, workload.session_time());
    load.until_ended(plan.clients.into()).await?;
    load.run_for(plan.fill).await?;

    // Counting removals is work for the system, so it stays outside the measurement.
    let (ended_before, removed_before) = (load.ids.len(), system.removed(&load.ids).await?);
    load.run_for(Duration::ZERO).await?;
    let (before, vendor_before) = (Counters::read(&servers)?, Vendor::cpu_seconds()?);
    let (began, steps_before, first) = (Instant::now(), vendor.steps(), load.durations.len());
    load.run_for(plan.measure).await?;
    let (seconds, steps) = (began.elapsed().as_secs_f64(), real(vendor.steps() - steps_before));
    let (after, vendor_seconds) = (Counters::read(&servers)?, Vendor::cpu_seconds()? - vendor_before);
    let data_bytes = growth(0, servers.iter().map(|server| directory_bytes(&server.data)).sum());
    let (ended, removed) = (load.ids.len(), system.removed(&load.ids).await?);

    let mut durations = load.durations.split_off(first);
    // Any system would be infinitely faster than one that stalled.
    ensure!(!durations.is_empty(), "no session ended in {seconds:.0} s: use more seconds or fewer clients");
    durations.sort_unstable();
    let percentile_ms =
        |percent: usize| durations[(durations.len() * percent).div_ceil(100) - 1].as_secs_f64() * 1e3;
    vendor.hold_slow_sessions(false);
    // The vendor counts a repeated call again. A few may follow a change of leader.
    let (needed, counted) = (load.finish().await?.len() * workload.steps(), vendor.steps() - steps_at_start);
    ensure!(
        (needed..=needed + needed / 100).contains(&counted),
        "the sessions have {needed} steps, but the vendor has seen {counted}"
    );
    let nodes = real(servers.len());
    let device = before.device_bytes.zip(after.device_bytes);
    Ok(Turn {
        steps_per_second: steps / seconds,
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
        server_micros: (after.server_seconds - before.server_seconds) * 1e6 / steps,
        application_micros: (after.load_seconds - before.load_seconds - vendor_seconds) * 1e6 / steps,
        vendor_micros: vendor_seconds * 1e6 / steps,
        device_bytes: device.map(|(before, after)| growth(before, after) / steps / nodes),
        process_bytes: growth(before.process_bytes, after.process_bytes) / steps / nodes,
        loopback_bytes: growth(before.loopback_bytes, after.loopback_bytes) / steps,
        data_bytes: data_bytes / nodes,
        kept: real(ended - removed),
        removed: real(removed.saturating_sub(removed_before)) / real(ended - ended_before),
        unused: Unused::between(&before.machine, &after.machine),
    })
}
