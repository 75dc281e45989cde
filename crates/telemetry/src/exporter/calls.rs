//! The calls of `http` and `mcp` steps.

use prometheus_client::metrics::MetricType::Counter;
use sla::metrics::Snapshot;

use super::Exporter;

pub(super) fn collect(snapshot: &mut Snapshot, exporter: Option<&Exporter>) {
    let totals = exporter.map(|exporter| exporter.tools.totals());
    let samples = || {
        totals
            .as_ref()
            .map(|totals| totals.iter().map(|(labels, totals)| (labels.map(str::to_owned), totals)))
    };
    snapshot.family(
        Counter,
        "orchestra_tool_calls",
        "HTTP requests and MCP calls of steps, and refusals by allow-lists; the outcome is ok or the failure's code",
        ["kind", "outcome"],
        samples().map(|samples| samples.map(|(labels, totals)| (labels, totals.count))),
    );
    snapshot.family(
        Counter,
        "orchestra_tool_call_seconds",
        "Time spent in HTTP requests and MCP calls of steps",
        ["kind", "outcome"],
        samples().map(|samples| samples.map(|(labels, totals)| (labels, totals.duration.as_secs_f64()))),
    );
}
