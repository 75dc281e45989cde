//! Errors that include the logs of nodes.

/// Appends logs to an error. Reports show only the first line of an error, so the logs must follow its cause; as a
/// [context](anyhow::Context), they would precede it.
pub trait WithLogs {
    /// Calls `logs` only if this is an error.
    #[must_use]
    fn with_logs(self, logs: impl FnOnce() -> String) -> Self;
}

impl<T> WithLogs for anyhow::Result<T> {
    fn with_logs(self, logs: impl FnOnce() -> String) -> Self {
        self.map_err(|error| anyhow::anyhow!("{error:#}\n{}", logs()))
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::*;

    #[test]
    fn the_first_line_of_an_error_has_all_its_causes() {
        let failed = None::<()>.context("timed out").context("no leader");
        let error = failed.with_logs(|| "--- node-0\nstarted".into()).context("fault 1").unwrap_err();
        assert_eq!(format!("{error:#}"), "fault 1: no leader: timed out\n--- node-0\nstarted");
    }
}
