//! Process metrics, under the names that Prometheus' own clients use.

use headroom::{Usage, Use};
use procfs::process::{LimitValue, Process};
use prometheus_client::metrics::MetricType::{Counter, Gauge};
use sla::metrics::Snapshot;

/// Adds what the system reports.
pub(super) fn collect(snapshot: &mut Snapshot) {
    let process = Process::myself().ok();
    let process = process.as_ref();

    let stat = process.and_then(|process| process.stat().ok());
    let stat = stat.as_ref();
    let cpu = stat.map(|stat| (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64);
    snapshot.single(Counter, "process_cpu_seconds", "CPU time", cpu);
    let resident = stat.map(|stat| stat.rss * procfs::page_size());
    snapshot.single(Gauge, "process_resident_memory_bytes", "Resident memory", resident);
    snapshot.single(Gauge, "process_virtual_memory_bytes", "Virtual memory", stat.map(|stat| stat.vsize));
    snapshot.single(Gauge, "process_threads", "Threads", stat.map(|stat| stat.num_threads));

    let open = process.and_then(|process| process.fd_count().ok());
    snapshot.single(Gauge, "process_open_fds", "Open file descriptors", open);
    let limit = process.and_then(|process| match process.limits().ok()?.max_open_files.soft_limit {
        LimitValue::Value(limit) => Some(limit),
        LimitValue::Unlimited => None,
    });
    snapshot.single(Gauge, "process_max_fds", "Maximum number of open file descriptors", limit);

    let io = process.and_then(|process| process.io().ok());
    let (read, written) = io.map(|io| (io.read_bytes, io.write_bytes)).unzip();
    snapshot.single(Counter, "process_read_bytes", "Bytes read from disks", read);
    snapshot.single(Counter, "process_written_bytes", "Bytes written to disks", written);
}

/// Adds the memory from which everything large draws.
pub(super) fn headroom(snapshot: &mut Snapshot) {
    let usages = Use::ALL.map(|of| ([of.name().to_owned()], headroom::pool(of).usage()));
    let mut add = |kind, name: &str, help: &str, value: fn(&Usage) -> u64| {
        let samples = usages.iter().map(|(labels, usage)| (labels.clone(), value(usage)));
        snapshot.family(kind, name, help, ["use"], Some(samples));
    };
    let help = "Memory that large `requests`, `steps`, `results` and `responses` hold";
    add(Gauge, "orchestra_headroom_held_bytes", help, |usage| usage.held as u64);
    let help = "Memory that a use may hold, beside what the others hold now";
    add(Gauge, "orchestra_headroom_limit_bytes", help, |usage| usage.limit as u64);
    add(Gauge, "orchestra_headroom_waiting", "Work that waits for memory", |usage| usage.waiting as u64);
    let help = "Times that work found no memory, and was refused or put off";
    add(Counter, "orchestra_headroom_shortages", help, |usage| usage.refusals);
}
