//! Copies the audit log to files and to an HTTPS receiver, as lines of JSON and at least once.
//!
//! - **Invariant:** a cursor moves only after its sink has the rows, and no request waits for a sink.

mod file;
mod https;

use std::{sync::Arc, time::Duration};

use api::audit::AuditEntry;
use backon::{BackoffBuilder as _, ExponentialBuilder};
use machine::AuditCursor;
use service::audit::Audit;
use tokio::{sync::watch, time::sleep};

pub use self::{file::FileSink, https::HttpsSink};

/// Interval at which a sink looks for new entries.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pauses after failures in a row.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(500))
    .with_max_delay(Duration::from_secs(30))
    .without_max_times();

/// A destination of entries.
#[derive(Debug)]
pub enum Sink {
    /// Every node writes all rows.
    File(FileSink),
    /// One node of the owner sends the rows.
    Https(HttpsSink),
}

impl Sink {
    /// Delivers entries until the node stops.
    pub async fn run(mut self, audit: Arc<Audit>, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            () = self.keep_delivering(&audit) => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn keep_delivering(&mut self, audit: &Audit) {
        let sink = match self {
            Self::File(_) => "file",
            Self::Https(_) => "https",
        };
        let (mut overdue_from, mut pauses) = (0, PAUSES.build());
        loop {
            let delivered = Box::pin(self.deliver(audit, &mut overdue_from)).await;
            let was_failing = audit.set_sink_failing(sink, delivered.is_err());
            match &delivered {
                Err(error) if !was_failing => {
                    tracing::warn!(sink, %error, "an audit sink fails; its entries wait")
                }
                Ok(()) if was_failing => tracing::info!(sink, "an audit sink has caught up"),
                _ => {}
            }
            if delivered.is_ok() {
                pauses = PAUSES.build();
                sleep(POLL_INTERVAL).await;
            } else if let Some(pause) = pauses.next() {
                sleep(pause).await;
            }
        }
    }

    /// Delivers all that is due. Entries that cannot be chained for now go too: a standby may keep them for good.
    async fn deliver(&mut self, audit: &Audit, overdue_from: &mut usize) -> Result<(), String> {
        while let Some(cursor) = self.cursor(audit) {
            let rows = audit.rows_after(cursor).map_err(|error| error.detail)?;
            let Some((entries, cursor)) = rows else { break };
            self.write(audit, &entries).await?;
            match self {
                Self::File(file) => file.advance(cursor).await?,
                Self::Https(_) => {
                    // That is no failure of the sink. The next leader sends these rows again.
                    if audit.mark_sent(cursor).await.is_err() {
                        break;
                    }
                }
            }
        }
        while let Some((entries, from)) = audit.overdue(*overdue_from) {
            self.write(audit, &entries).await?;
            *overdue_from = from;
        }
        Ok(())
    }

    /// `None` if another node delivers the rows.
    fn cursor(&self, audit: &Audit) -> Option<AuditCursor> {
        match self {
            Self::File(file) => Some(file.cursor()),
            Self::Https(_) => audit.is_in_charge().then(|| audit.sent()),
        }
    }

    async fn write(&self, audit: &Audit, entries: &[AuditEntry]) -> Result<(), String> {
        let lines: String =
            entries.iter().map(|entry| serde_json::to_string(entry).unwrap_or_default() + "\n").collect();
        match self {
            Self::File(file) => file.write(audit.now(), lines).await,
            Self::Https(https) => https.write(lines).await,
        }
    }
}
