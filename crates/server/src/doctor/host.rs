//! The machine of a node: its disk, and the limits of the process.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::Duration,
};

use api::doctor::Finding;
use gateway::Gateway;
use service::capacity::Usage;
use sla::alert::Gauge;
use telemetry::host::{self, DiskSpace};
use tokio::time::Instant;

use crate::Config;

/// The share of a limit from which the doctor warns, as the built-in alerts do.
const SHARE_WARNING: f64 = 0.8;
const MEMORY_SHARE_WARNING: f64 = 0.85;
/// The limits in `[capacity]` that refuse no other session when one has reached them.
const LIMITS_OF_ONE_SESSION: [&str; 2] = ["files in a session", "minutes of the oldest session"];
/// Below this limit, table files and a few hundred clients use up all descriptors.
const OPEN_FILES_MIN: u64 = 4_096;
/// Number of syncs that are timed, unless they take longer than `SYNCS_DURATION_MAX` together.
const SYNCS: usize = 200;
const SYNCS_DURATION_MAX: Duration = Duration::from_secs(1);
/// Every step of a session waits for a sync.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// File systems whose syncs and locks depend on a network or on another process.
const REMOTE_FILE_SYSTEMS: [&str; 6] = ["9p", "ceph", "cifs", "fuse", "nfs", "smb"];

pub(super) fn check_disk(config: &Config) -> Vec<Finding> {
    let directory = &config.node.data_dir;
    let file_system = host::file_system(directory).map(|kind| check_file_system(&kind));
    let space = check_space(directory, config.node.disk_free_min_mib);
    [Some(space), file_system, Some(check_modes(directory))].into_iter().flatten().collect()
}

fn check_space(directory: &Path, free_min_mib: u64) -> Finding {
    const CHECK: &str = "disk space";
    let space = match DiskSpace::measure(directory) {
        Ok(space) => space,
        Err(error) => {
            return Finding::failed(
                CHECK,
                format!("{}: {error}", directory.display()),
                "check that the disk is mounted",
            );
        }
    };
    let (free_mib, share) = (space.free >> 20, space.used_share());
    let detail = format!("{:.0} % used, {free_mib} MiB free; {free_min_mib} MiB are reserved", 100.0 * share);
    let remedy =
        "enlarge the disk, delete sessions or shorten their retention; delete nothing in the data directory";
    if free_mib < free_min_mib {
        Finding::failed(CHECK, detail, remedy)
    } else if share > SHARE_WARNING || free_mib / 2 < free_min_mib {
        Finding::warning(CHECK, detail, remedy)
    } else {
        Finding::ok(CHECK, detail)
    }
}

fn check_file_system(kind: &str) -> Finding {
    const CHECK: &str = "file system";
    let remedy = "put node.data_dir on a block device of its own, with ext4 or XFS";
    match kind {
        "tmpfs" | "ramfs" => {
            Finding::warning(CHECK, format!("{kind}, which loses all data at a reboot"), remedy)
        }
        "overlay" => Finding::ok(CHECK, "overlay, which is deleted with its container").with_remedy(remedy),
        _ if REMOTE_FILE_SYSTEMS.iter().any(|remote| kind.starts_with(remote)) => {
            Finding::warning(CHECK, format!("{kind}, whose syncs and locks may be unreliable"), remedy)
        }
        _ => Finding::ok(CHECK, kind),
    }
}

/// Access of the group is fine: that is how Kubernetes gives a volume to a pod.
fn check_modes(directory: &Path) -> Finding {
    const CHECK: &str = "data modes";
    let allows =
        |path: &Path, bits: u32| fs::metadata(path).is_ok_and(|file| file.permissions().mode() & bits != 0);
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let problem = if allows(directory, 0o002) {
        "change"
    } else if allows(directory, 0o001) && entries.any(|entry| allows(&entry.path(), 0o006)) {
        "read"
    } else {
        return Finding::ok(CHECK, "other users have no access");
    };
    let directory = directory.display();
    let detail = format!("every user of the machine can {problem} files in {directory}");
    Finding::warning(CHECK, detail, format!("run `chmod -R o-rwx {directory}`"))
}

/// Warns only if the median is slow: on a shared machine, single syncs always are.
pub(super) fn check_sync(config: &Config) -> Vec<Finding> {
    const CHECK: &str = "disk sync";
    let mut times = match time_syncs(&config.node.data_dir) {
        Ok(times) => times,
        Err(error) => {
            let detail = format!("cannot write to {}: {error}", config.node.data_dir.display());
            return vec![Finding::failed(
                CHECK,
                detail,
                "free disk space, or repair the disk and its permissions",
            )];
        }
    };
    times.sort_unstable();
    let (median, p99) = (times[times.len() / 2], times[(times.len() - 1) * 99 / 100]);
    let detail = format!("median {median:.1?}, p99 {:.1?} in {} syncs", p99.max(median), times.len());
    let remedy = "each step waits for a sync: a faster disk, or one that nothing else uses, lowers latency";
    vec![if median > SYNC_SLOW {
        Finding::warning(CHECK, detail, remedy)
    } else if p99 > SYNC_SLOW {
        Finding::ok(CHECK, detail).with_remedy(remedy)
    } else {
        Finding::ok(CHECK, detail)
    }]
}

/// Appends to a file and syncs it, as the log does. Returns at least one duration.
fn time_syncs(directory: &Path) -> io::Result<Vec<Duration>> {
    let path = directory.join(format!("doctor-{:016x}", rand::random::<u64>()));
    let mut file = File::create_new(&path)?;
    // Without a name, the file cannot be left behind.
    fs::remove_file(&path)?;
    let (deadline, mut times) = (Instant::now() + SYNCS_DURATION_MAX, Vec::new());
    loop {
        let began = Instant::now();
        file.write_all(&[1; 512])?;
        file.sync_data()?;
        times.push(began.elapsed());
        if times.len() == SYNCS || deadline <= Instant::now() {
            return Ok(times);
        }
    }
}

pub(super) fn check_limits(gateway: &Gateway) -> Vec<Finding> {
    let files = host::open_files().map(|(open, limit)| check_open_files(open, limit));
    let memory = gateway.exporter.gauges().get(Gauge::ProcessMemoryShare).map(check_memory);
    let capacity = gateway.cluster.capacity_usage().into_iter().map(|usage| check_capacity(&usage));
    [files, memory, check_huge_pages()].into_iter().flatten().chain(capacity).collect()
}

fn check_open_files(open: u64, limit: u64) -> Finding {
    let mut detail = format!("{open} of {limit}");
    if limit < OPEN_FILES_MIN {
        detail = format!("{detail}; a limit below {OPEN_FILES_MIN} is too low for a few hundred clients");
    }
    if host::share(open, limit) > SHARE_WARNING || limit < OPEN_FILES_MIN {
        Finding::warning(
            "open files",
            detail,
            "raise the hard limit (LimitNOFILE in systemd), and restart the node",
        )
    } else {
        Finding::ok("open files", detail)
    }
}

fn check_memory(share: f64) -> Finding {
    let detail = format!("the node uses {:.0} % of what its machine or container allows", 100.0 * share);
    if share > MEMORY_SHARE_WARNING {
        Finding::warning(
            "memory",
            detail,
            "allow it more, or lower node.block_cache_mib and cache.memory_mib",
        )
    } else {
        Finding::ok("memory", detail)
    }
}

/// `None` if the kernel has no transparent huge pages.
fn check_huge_pages() -> Option<Finding> {
    let modes = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").ok()?;
    let (mode, _) = modes.split_once('[')?.1.split_once(']')?;
    let finding = Finding::ok("huge pages", mode);
    Some(match mode {
        "always" => {
            finding.with_remedy("`madvise` in /sys/kernel/mm/transparent_hugepage/enabled saves memory")
        }
        _ => finding,
    })
}

fn check_capacity(usage: &Usage) -> Finding {
    let detail = format!("{} of {} {}", usage.used, usage.limit, usage.name);
    let remedy = "raise the limit in [capacity], or start fewer or smaller sessions";
    let finding = if usage.used >= usage.limit && !LIMITS_OF_ONE_SESSION.contains(&usage.name) {
        Finding::failed("limit of", format!("{detail}; new sessions are refused"), remedy)
    } else if host::share(usage.used, usage.limit) >= SHARE_WARNING {
        Finding::warning("limit of", detail, remedy)
    } else {
        Finding::ok("limit of", detail)
    };
    finding.about(usage.name)
}
