//! Budgets on the command line: amounts such as `cost_usd=5`, and pauses in words.

use api::{
    display::dollars,
    sessions::{Budget, Pause, Raise},
};
use machine::PauseReason;

use crate::output::text;

/// An amount for one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Amount {
    Steps(u64),
    Iterations(u64),
    Tokens(u64),
    CostMicrousd(u64),
    DurationMs(u64),
}

/// Parses `LIMIT=AMOUNT`, with the names and units of a workflow's `limits`.
pub(crate) fn amount(given: &str) -> Result<Amount, String> {
    let (name, value) = given.split_once('=').ok_or("expected LIMIT=AMOUNT, such as cost_usd=5")?;
    let whole =
        || value.parse::<u64>().ok().filter(|number| *number > 0).ok_or("expected a whole number above 0");
    Ok(match name {
        "steps" => Amount::Steps(whole()?),
        "iterations" => Amount::Iterations(whole()?),
        "tokens" => Amount::Tokens(whole()?),
        "cost_usd" => {
            let dollars = value.parse::<f64>().ok().filter(|dollars| (1e-6..1e9).contains(dollars));
            let dollars = dollars.ok_or("expected 0.000001 to 1e9 US dollars")?;
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked above")]
            let microusd = (dollars * 1e6).round() as u64;
            Amount::CostMicrousd(microusd)
        }
        "duration" => {
            let ms = workflow::duration_ms(value).filter(|ms| *ms > 0);
            Amount::DurationMs(ms.ok_or("expected a duration such as 30s, 5m or 2h")?)
        }
        _ => return Err("expected one of steps, iterations, tokens, cost_usd and duration".to_owned()),
    })
}

/// The amounts as the API takes them.
pub(super) fn raise(amounts: &[Amount]) -> anyhow::Result<Raise> {
    let mut raise = Raise::default();
    for amount in amounts {
        let (field, number) = match *amount {
            Amount::Steps(number) => (&mut raise.steps, number),
            Amount::Iterations(number) => (&mut raise.iterations, number),
            Amount::Tokens(number) => (&mut raise.tokens, number),
            Amount::CostMicrousd(number) => (&mut raise.cost_microusd, number),
            Amount::DurationMs(number) => (&mut raise.duration_ms, number),
        };
        anyhow::ensure!(field.get() == Some(0), "a limit is given twice");
        *field = number.into();
    }
    Ok(raise)
}

/// The budget of a start.
#[derive(Debug, clap::Args)]
pub(crate) struct BudgetArgs {
    /// Limit of the session and its children: steps, iterations, tokens, cost_usd or duration. Can be repeated.
    #[arg(long = "budget", value_name = "LIMIT=AMOUNT", value_parser = amount)]
    amounts: Vec<Amount>,
    /// What happens at a limit; by default what the workflow says, or else `stop`.
    #[arg(long, value_parser = ["stop", "pause"])]
    on_exceeded: Option<String>,
    /// How long a paused session waits for a decision before it fails; by default 7d.
    #[arg(long, value_name = "DURATION", value_parser = decide_within)]
    decide_within: Option<u64>,
}

fn decide_within(given: &str) -> Result<u64, &'static str> {
    workflow::duration_ms(given).filter(|ms| *ms > 0).ok_or("expected a duration such as 30m, 2h or 7d")
}

impl BudgetArgs {
    /// `None` if no flag is given.
    pub(super) fn budget(&self) -> anyhow::Result<Option<Budget>> {
        let Raise { steps, iterations, tokens, cost_microusd, duration_ms } = raise(&self.amounts)?;
        let budget = Budget {
            steps,
            iterations,
            tokens,
            cost_microusd,
            duration_ms,
            on_exceeded: self.on_exceeded.clone(),
            decide_within_ms: self.decide_within.map(Into::into),
        };
        Ok(Some(budget).filter(|budget| *budget != Budget::default()))
    }
}

/// Who can do what about a session that the budget of its tenant has paused.
pub(super) const TENANT_ADVICE: &str = "it goes on by itself next month, or once an administrator has \
    raised the budget with `orchestra budgets set`";

/// Whether the limit of a pause is that of the tenant.
pub(super) fn is_tenant_budget(pause: &Pause) -> bool {
    [PauseReason::TENANT_COST, PauseReason::TENANT_TOKENS].contains(&pause.reason.as_str())
}

/// The name of the limit of a pause as `--raise` takes it, what was spent, and the limit.
pub(super) fn figures(pause: &Pause) -> [String; 3] {
    let [spent, limit] = [pause.spent, pause.limit].map(|number| match pause.reason.as_str() {
        "cost" | PauseReason::TENANT_COST | PauseReason::KEY_COST => dollars(number),
        "duration" => format!("{number}ms"),
        _ => number.to_string(),
    });
    let name = match pause.reason.as_str() {
        "cost" | PauseReason::KEY_COST => "cost_usd".to_owned(),
        PauseReason::KEY_TOKENS => "tokens".to_owned(),
        _ => text(&pause.reason),
    };
    [name, spent, limit]
}

/// Why a session is paused, and what to do.
pub(super) fn explain(pause: &Pause) -> String {
    let Some(until) = pause.until else { return "paused with its parent".to_owned() };
    let [name, spent, limit] = figures(pause);
    if is_tenant_budget(pause) {
        return format!("paused at the monthly limit {name}, with {spent} of {limit} spent: {TENANT_ADVICE}");
    }
    let is_key = [PauseReason::KEY_COST, PauseReason::KEY_TOKENS].contains(&pause.reason.as_str());
    let whose = if is_key { "its budget key's" } else { "its" };
    format!(
        "paused at {whose} limit of {name}: {spent} of {limit} spent. \
         `orchestra sessions resume ID --raise {name}=AMOUNT --pause {}` lets it go on, until {until}",
        pause.pause
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_have_the_units_of_workflow_files() {
        assert_eq!(amount("cost_usd=0.07"), Ok(Amount::CostMicrousd(70_000)));
        assert_eq!(amount("duration=2m"), Ok(Amount::DurationMs(120_000)));
        for wrong in ["5", "cost=5", "cost_usd=NaN", "cost_usd=-1", "tokens=0", "tokens=1.5", "duration=5"] {
            assert!(amount(wrong).is_err(), "{wrong}");
        }
        assert!(raise(&[Amount::Tokens(1), Amount::Tokens(2)]).is_err());
    }
}
