//! Clients that start sessions as fast as nodes answer, and the checks of those answers.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    fmt,
    time::Duration,
};

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use testkit::{REFUSAL_PAUSE, StartAnswer};
use tokio::time::Instant;

/// A flood ends after this time, even if it has had no effect.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Lets a connection return to its pool, so that a client needs no second one.
const PAUSE: Duration = Duration::from_millis(2);

/// The answers so far.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) accepted: Vec<String>,
    /// Number of refusals with 429.
    pub(super) overloaded: usize,
    /// Number of refusals with 507.
    pub(super) stopped: usize,
    pub(super) unknown: Vec<String>,
}

impl Answers {
    /// Checks that a single node has refused cleanly. Only the starts that were under way when its writes stopped have
    /// an unknown result; in a cluster, so do those that meet an election.
    pub(super) fn check_refusals(&self, clients: usize) -> anyhow::Result<()> {
        let known = self.accepted.len() + self.overloaded + self.stopped;
        let allowed = 2 * clients + known / 20;
        ensure!(self.unknown.len() <= allowed, "too many starts got no clear answer: {self}");
        Ok(())
    }
}

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { accepted, overloaded, stopped, unknown } = self;
        write!(f, "{} starts accepted, {overloaded} got 429, {stopped} got 507", accepted.len())?;
        unknown.last().map_or(Ok(()), |last| write!(f, ", {} are unknown ({last:.200})", unknown.len()))
    }
}

/// Checks that the `listed` sessions include all `accepted` ones, with one of these statuses.
pub(super) fn check_ends(
    accepted: &[String],
    listed: &BTreeMap<String, Value>,
    statuses: &[&str],
) -> anyhow::Result<()> {
    for id in accepted {
        let Some(session) = listed.get(id) else { bail!("{id} was acknowledged, but is missing") };
        ensure!(statuses.iter().any(|status| session["status"] == *status), "{id} has ended as {session}");
    }
    Ok(())
}

/// A number of clients, spread over some nodes.
pub(super) struct Flood<'a> {
    pub(super) http: &'a reqwest::Client,
    pub(super) urls: &'a [String],
    pub(super) clients: usize,
    pub(super) workflow: &'a str,
    /// For how long the flood goes on once it has had its effect.
    pub(super) linger: Duration,
}

impl Flood<'_> {
    /// Starts sessions with the `input` of their number. Fails unless `has_effect` becomes true.
    pub(super) async fn run(
        &self,
        input: impl Fn(usize) -> Value,
        has_effect: impl Fn(&Answers) -> anyhow::Result<bool>,
    ) -> anyhow::Result<Answers> {
        let (answers, began) = (RefCell::new(Answers::default()), Instant::now());
        let effect_at = OnceCell::new();
        let goes_on = || effect_at.get().map_or(began + TIMEOUT, |at| *at + self.linger) > Instant::now();
        let client = async |client: usize| {
            let url = format!("{}/v1/sessions", self.urls[client % self.urls.len()]);
            for number in (client..).step_by(self.clients).take_while(|_| goes_on()) {
                let body = json!({"workflow": self.workflow, "input": input(number)});
                let answer = StartAnswer::of(self.http.post(&url).json(&body)).await?;
                let pause = if matches!(answer, StartAnswer::Accepted(_)) { PAUSE } else { REFUSAL_PAUSE };
                match answer {
                    StartAnswer::Accepted(id) => answers.borrow_mut().accepted.push(id),
                    StartAnswer::Overloaded => answers.borrow_mut().overloaded += 1,
                    StartAnswer::WritesStopped => answers.borrow_mut().stopped += 1,
                    StartAnswer::Unknown(why) => answers.borrow_mut().unknown.push(why),
                }
                if effect_at.get().is_none() && has_effect(&answers.borrow())? {
                    effect_at.get_or_init(Instant::now);
                }
                tokio::time::sleep(pause).await;
            }
            anyhow::Ok(())
        };
        try_join_all((0..self.clients).map(client)).await?;
        let answers = answers.into_inner();
        ensure!(effect_at.get().is_some(), "the fault has had no effect in {TIMEOUT:?}: {answers}");
        Ok(answers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_failed_session_is_found() {
        let listed = [("a", "completed"), ("b", "failed")];
        let listed: BTreeMap<_, _> =
            listed.map(|(id, status)| (id.to_owned(), json!({"status": status}))).into();
        let passes = |id: &str| check_ends(&[id.to_owned()], &listed, &["completed"]).is_ok();
        assert_eq!(["a", "b", "c"].map(passes), [true, false, false]);
    }

    #[test]
    fn a_node_that_refuses_with_503_is_found() {
        let answers =
            |unknown| Answers { stopped: 40, unknown: vec!["503".into(); unknown], ..Answers::default() };
        assert_eq!([10, 11].map(|unknown| answers(unknown).check_refusals(4).is_ok()), [true, false]);
    }
}
