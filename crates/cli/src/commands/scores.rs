//! `sessions score`, and scores in tables.

use std::collections::BTreeMap;

use api::sessions::{SCORE, Score, ScoreRequest};
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use crate::{Remote, output::text};

#[derive(Debug, Args)]
pub(crate) struct ScoreArgs {
    /// Session id.
    id: String,
    /// What the score measures, such as `helpful`.
    name: String,
    /// A number, `true` for 1, or `false` for 0.
    #[arg(required_unless_present = "remove", allow_negative_numbers = true, value_parser = parse_value)]
    value: Option<f64>,
    /// Why.
    #[arg(long)]
    comment: Option<String>,
    /// Remove the score of this name.
    #[arg(long, conflicts_with_all = ["value", "comment"])]
    remove: bool,
    #[command(flatten)]
    remote: Remote,
}

/// The score that a number or a boolean stands for.
pub(super) fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_bool().map(|is_true| f64::from(u8::from(is_true))))
}

fn parse_value(given: &str) -> Result<f64, &'static str> {
    let number = given.parse::<f64>().ok().or_else(|| number(&given.parse().ok()?));
    number.filter(|number| number.is_finite()).ok_or("expected a number, true or false")
}

pub(super) async fn score(args: ScoreArgs) -> anyhow::Result<()> {
    let ScoreArgs { id, name, value, comment, remove, remote } = args;
    let request =
        ScoreRequest { name, value: value.filter(|_| !remove), comment: comment.unwrap_or_default() };
    remote.client()?.call(&SCORE).path(id).body(&request).send_with_retries().await.map(drop)
}

/// The scores of one name.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Mean {
    /// Number of sessions that have one.
    pub(super) count: u32,
    pub(super) mean: f64,
}

/// The mean of each name, over those of some sessions that have it.
pub(super) fn means<'a>(
    sessions: impl Iterator<Item = &'a BTreeMap<String, Score>>,
) -> BTreeMap<String, Mean> {
    let mut means: BTreeMap<String, Mean> = BTreeMap::new();
    for (name, score) in sessions.flatten() {
        let Mean { count, mean } = means.entry(name.clone()).or_default();
        *count += 1;
        *mean += (score.value - *mean) / f64::from(*count);
    }
    means
}

/// Scores in one cell.
pub(super) fn cell<'a>(scores: impl Iterator<Item = (&'a String, f64)>) -> String {
    let scores: Vec<_> =
        scores.map(|(name, value)| format!("{name}={}", (value * 1e3).round() / 1e3)).collect();
    text(&Some(scores.join(" ")).filter(|cell| !cell.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_is_a_finite_number_or_a_boolean() {
        assert_eq!(["-0.5", ".5", "true", "false"].map(parse_value), [-0.5, 0.5, 1.0, 0.0].map(Ok));
        assert!(["NaN", "inf", "good", "null", "\"1\""].map(parse_value).iter().all(Result::is_err));
    }
}
