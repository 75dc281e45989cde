//! `sessions profile`.

use api::{
    display::{dollars, duration},
    timeline::{PROFILE, StepProfile},
};

use super::sla::percent;
use crate::{
    Remote,
    client::Reply,
    output::{Format, json as print_json, line, table, text},
};

const TITLES: [&str; 8] = ["step", "time", "work", "waiting", "runs", "failed", "tokens", "cost"];

pub(super) async fn run(id: &str, remote: &Remote) -> anyhow::Result<()> {
    let Reply { body: profile, json } = remote.client()?.call(&PROFILE).path(id).send().await?;
    if remote.output == Format::Json {
        print_json(&json);
        return Ok(());
    }
    let [took, work, waiting] = [profile.duration_ms, profile.work_ms, profile.wait_ms].map(duration);
    line(format!("{}: {took}, of which {work} work and {waiting} waiting", profile.id));
    let waits = profile.waits.iter().map(|(kind, ms)| format!("{} {}", text(kind), duration(*ms)));
    if !profile.waits.is_empty() {
        line(format!("waits: {}", waits.collect::<Vec<_>>().join(", ")));
    }
    let name = |step: &StepProfile| match profile.sessions {
        1 => text(&step.step),
        _ => text(&format!("{}: {}", step.workflow, step.step)),
    };
    let row = |step: &StepProfile| {
        [
            name(step),
            percent(step.time_share),
            duration(step.work_ms),
            duration(step.wait_ms),
            text(&step.runs),
            text(&step.failed_attempts),
            text(&step.spend.tokens_in.saturating_add(step.spend.tokens_out)),
            dollars(step.spend.cost_microusd),
        ]
    };
    table(&TITLES, profile.steps.iter().map(row));
    for step in profile.steps.iter().filter(|step| step.bottleneck) {
        line(format!("bottleneck: {} took {} of the time", name(step), percent(step.time_share)));
    }
    for step in profile.steps.iter().filter(|step| step.costly) {
        line(format!("costly: {} caused {} of the cost", name(step), percent(step.cost_share)));
    }
    if profile.truncated {
        line("later steps are missing: the sessions have more events than a profile reads");
    }
    Ok(())
}
