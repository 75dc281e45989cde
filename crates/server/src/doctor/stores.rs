//! What keeps data safe: backups and their verification, scrubs, and the archive.

use api::{
    cluster::LatestBackup,
    doctor::Finding,
    upkeep::{ArchiveStatus, CheckStatus},
};
use backup::Store;
use gateway::Gateway;
use ids::Timestamp;
use telemetry::doctor::CHECK_TIMEOUT;

use crate::Config;

/// As for the alert `archive failing`.
const ARCHIVE_WAIT_SECONDS_MAX: u64 = 900;

pub(super) async fn check(config: &Config, gateway: &Gateway) -> Vec<Finding> {
    let (status, now) = (gateway.cluster.describe(), gateway.node.clock().wall());
    let mut findings = match &config.backup {
        Some(backup) => vec![
            check_store(backup.to.clone()).await,
            check_age(status.backup.as_ref(), gateway.backups.is_overdue(), now),
        ],
        None if config.tier.is_some_and(|tier| tier.has_backups()) => {
            vec![Finding::warning(
                "backup",
                "none is scheduled, although the tier expects it",
                "set backup.to",
            )]
        }
        None => vec![Finding::ok("backup", "none is scheduled")],
    };
    if let Some(verification) = &status.upkeep.verification {
        let remedy =
            "run `orchestra backup verify`, and delete the damaged file: the next backup copies it again";
        findings.push(check_schedule("backup verification", verification, now, remedy));
    }
    if let Some(scrub) = &status.upkeep.scrub {
        findings.push(check_schedule(
            "scrub",
            scrub,
            now,
            "run `orchestra cluster verify --scrub`, and replace the node",
        ));
    }
    findings.extend(status.upkeep.archive.as_ref().map(check_archive));
    findings
}

/// Every node has to be able to write, because whichever leads shard 0 makes the backups.
async fn check_store(location: String) -> Finding {
    const CHECK: &str = "backup store";
    let write = async {
        // Opening a directory blocks while a network disk hangs.
        let opened = tokio::task::spawn_blocking(move || Store::open(&location)).await;
        let store = opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        store.check_writable().await.map_err(|error| error.to_string())
    };
    let remedy = "check backup.to, and that this node has the permission or the credentials to write there";
    match tokio::time::timeout(CHECK_TIMEOUT, write).await {
        Ok(Ok(())) => Finding::ok(CHECK, "writable"),
        Ok(Err(error)) => Finding::failed(CHECK, error, remedy),
        Err(_) => Finding::failed(CHECK, format!("no write has succeeded within {CHECK_TIMEOUT:?}"), remedy),
    }
}

fn check_age(newest: Option<&LatestBackup>, is_overdue: bool, now: Timestamp) -> Finding {
    let detail = match newest {
        Some(newest) => format!("the newest, {}, was begun {}", newest.id, ago(newest.begun_at.0, now)),
        None => "there is none yet".to_owned(),
    };
    if is_overdue {
        let remedy = "look for `backup failed` in the log of the leader of shard 0";
        return Finding::failed("backup", format!("overdue: {detail}"), remedy);
    }
    Finding::ok("backup", detail)
}

fn check_schedule(check: &str, status: &CheckStatus, now: Timestamp, remedy: &str) -> Finding {
    let detail = match &status.last {
        Some(last) if status.is_damaged() => {
            return Finding::failed(check, format!("found damage: {}", last.problems.join("; ")), remedy);
        }
        Some(last) => format!("{} rows were intact {}", last.rows, ago(last.at.0, now)),
        None => "none has run yet".to_owned(),
    };
    match &status.failure {
        Some(failure) => {
            Finding::warning(check, format!("cannot run: {failure}"), "remove the cause; it tries again")
        }
        None if status.overdue => {
            Finding::warning(check, format!("overdue: {detail}"), "read the logs of the nodes")
        }
        None => Finding::ok(check, detail),
    }
}

fn check_archive(status: &ArchiveStatus) -> Finding {
    let remedy = "bring back the store in archive.to; until then, ended sessions stay on the disk";
    match (&status.failure, status.waiting_seconds) {
        (Some(failure), _) => Finding::failed("archive", failure.as_str(), remedy),
        (None, seconds) if seconds > ARCHIVE_WAIT_SECONDS_MAX => Finding::failed(
            "archive",
            format!("a session has been waiting for {} minutes", seconds / 60),
            remedy,
        ),
        (None, _) if !status.active => Finding::warning(
            "archive",
            "not yet in effect in every shard, so sessions may be removed without a copy",
            "after an upgrade, run `orchestra cluster finalize`",
        ),
        (None, _) => Finding::ok("archive", format!("{} sessions archived since the start", status.archived)),
    }
}

fn ago(at: Timestamp, now: Timestamp) -> String {
    match now.0.saturating_sub(at.0) / 60_000_000 {
        minutes @ 0..120 => format!("{minutes} minutes ago"),
        minutes => format!("{} hours ago", minutes / 60),
    }
}
