//! A client that takes one session after another through its life, all in the same shard.

use std::{
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context as _, ensure};
use ids::{RegionId, SessionId, ShardId};
use machine::Durability;
use reqwest::{Method, RequestBuilder, StatusCode};
use serde_json::{Value, json};

use super::{
    Shared,
    content::{self, Seen},
    life::{Life, Reached, Undone},
};
use crate::cluster::{agents::Answer, load::wall};

/// Pause before each read. A removal that is early by less than this may go unnoticed.
const READ_PAUSE: Duration = Duration::from_millis(400);
/// One in this many sessions gets a new id even if it could have that of its predecessor.
const NEW_ID_EVERY: usize = 3;

/// What happens to a session once it has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It has failed, and is retried.
    Retry,
    Delete,
    Expire,
    /// Its start is repeated, which has to find it.
    Repeat,
    /// It has failed, and expires.
    Fail,
}

const FATES: [Fate; 5] = [Fate::Retry, Fate::Delete, Fate::Expire, Fate::Repeat, Fate::Fail];

/// The ways to read a session.
#[derive(Debug, Clone, Copy)]
enum View {
    Session,
    Events,
}

pub(super) struct Lane {
    shared: Arc<Shared>,
    number: usize,
    id: SessionId,
    /// Whether no request about the id can still be under way. A late one would hit the next session with that id.
    is_settled: bool,
    reached: Reached,
    /// The count of [`Shared::takeovers`] when the current session began.
    takeovers: u64,
}

impl Lane {
    pub(super) fn new(shared: Arc<Shared>, number: usize, (region, shard): (RegionId, ShardId)) -> Self {
        let id = SessionId::new(region, shard, 0);
        Self { shared, number, id, is_settled: false, reached: Reached::default(), takeovers: 0 }
    }

    /// Runs until the load is done, or until its first violation.
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        for round in 0_usize.. {
            if self.shared.is_done() {
                break;
            }
            let takeovers = self.shared.takeovers.load(Ordering::SeqCst);
            if self.may_be_undone() {
                (self.is_settled, self.reached) = (false, Reached::default());
            }
            self.takeovers = takeovers;
            let is_reused = self.is_settled && !round.is_multiple_of(NEW_ID_EVERY);
            if !is_reused {
                self.id = SessionId::mint(self.id.region(), self.id.shard(), wall(), rand::random());
                self.shared.ids.lock().unwrap_or_else(PoisonError::into_inner).insert(self.id);
                self.is_settled = true;
            }
            // The number decides the size. Lanes take the sizes in turn, so a successor has another one.
            let number = round * self.shared.lanes + (self.number + round) % self.shared.lanes;
            let fate = FATES[(self.number + round) % FATES.len()];
            match Box::pin(self.live(number, fate, is_reused)).await {
                Err(error) if error.is::<Undone>() && self.may_be_undone() => {
                    self.shared.count(|counts| &mut counts.undone);
                }
                lived => lived.with_context(|| format!("{} (session {number}, {fate:?})", self.id))?,
            }
        }
        Ok(())
    }

    /// Whether an owner may have been replaced since the current session began.
    fn has_met_takeover(&self) -> bool {
        let takeovers = self.shared.takeovers.load(Ordering::SeqCst);
        takeovers != self.takeovers || !takeovers.is_multiple_of(2)
    }

    /// Whether a takeover may have lost something that this lane has seen.
    fn may_be_undone(&self) -> bool {
        self.shared.durability == Durability::Local && self.has_met_takeover()
    }

    /// Starts a session, and follows it until it is gone.
    async fn live(&mut self, number: usize, fate: Fate, is_reused: bool) -> anyhow::Result<()> {
        let input = content::input(self.shared.seed, number, matches!(fate, Fate::Retry | Fate::Fail));
        let start = json!({"workflow": content::WORKFLOW, "id": self.id.to_string(), "input": input});
        self.start(&start).await?;
        let mut life = Life::new(number, self.reached.clone());
        let (mut is_there, mut is_deleted) = (self.follow(&mut life, true).await?, false);
        if is_there {
            self.shared.count(|counts| &mut counts.ended);
            if is_reused {
                self.shared.count(|counts| &mut counts.reused);
            }
            match fate {
                Fate::Retry => is_there = self.retry(&mut life).await?,
                Fate::Delete => (is_there, is_deleted) = (false, self.delete().await?),
                Fate::Repeat => self.start(&start).await?,
                Fate::Expire | Fate::Fail => {}
            }
        }
        if is_there {
            self.follow(&mut life, false).await?;
        }
        if !is_deleted && self.confirm_expiry().await? {
            let because =
                format!("{} (session {number}) was gone, and its retention lasts until then", self.id);
            self.reached = Reached { at: life.expires_at(), because };
            if life.has_ended() && !self.may_be_undone() {
                self.shared.count(|counts| &mut counts.expired);
            }
        }
        for view in [View::Session, View::Events] {
            if let Some(seen) = self.read(view).await? {
                ensure!(!life.is_back_in(&seen), Undone("it can be read after its removal".to_owned()));
                self.is_settled = false;
            }
        }
        Ok(())
    }

    /// Sends a request that changes something.
    async fn write(
        &mut self,
        (method, path): (Method, &str),
        temporary: &[u16],
        complete: impl Fn(RequestBuilder) -> RequestBuilder + Send + Sync,
    ) -> anyhow::Result<Answer> {
        let answer = self.shared.client.send(method, path, temporary, complete).await?;
        self.is_settled &= answer.is_prompt;
        Ok(answer)
    }

    async fn start(&mut self, body: &Value) -> anyhow::Result<()> {
        // A region that has taken over may have yet to get the workflow.
        let answer = self.write((Method::POST, "/v1/sessions"), &[404], |request| request.json(body)).await?;
        // A router repeats a start under its own key, which outlives the session if that expires in between.
        if !answer.is_prompt && answer.has_code("idempotency_key_reused") {
            return Ok(());
        }
        ensure!(answer.status != StatusCode::CONFLICT, Undone(format!("its start is refused: {answer}")));
        answer.json().map(drop)
    }

    async fn get(&self, suffix: &str) -> anyhow::Result<Option<Value>> {
        let path = format!("/v1/sessions/{}{suffix}", self.id);
        let answer = self.shared.client.send(Method::GET, &path, &[], |request| request).await?;
        (answer.status != StatusCode::NOT_FOUND).then(|| answer.json()).transpose()
    }

    async fn read(&self, view: View) -> anyhow::Result<Option<Seen>> {
        let seed = self.shared.seed;
        match view {
            View::Session => self.get("").await?.map(|found| content::check_session(seed, &found)),
            View::Events => self.get("/events").await?.map(|found| content::check_events(seed, &found)),
        }
        .transpose()
    }

    /// Reads the session once. Returns whether it is still there.
    async fn observe(&mut self, life: &mut Life, view: View) -> anyhow::Result<bool> {
        let Some(seen) = self.read(view).await? else { return Ok(false) };
        if life.is_replaced_by(&seen) {
            self.is_settled = false;
            let (at, due) = (seen.created_at, life.expires_at());
            ensure!(
                at >= due,
                Undone(format!("a start has replaced it at {at}, before its expiry at {due}"))
            );
            return Ok(false);
        }
        life.observe(seen).map(|()| true)
    }

    /// Reads the session until it is gone or, with `until_end`, until it has ended and was read in every way. Returns
    /// whether it is still there.
    async fn follow(&mut self, life: &mut Life, until_end: bool) -> anyhow::Result<bool> {
        let mut view = View::Events;
        loop {
            tokio::time::sleep(READ_PAUSE).await;
            if !self.observe(life, view).await? {
                return Ok(false);
            }
            view = if matches!(view, View::Events) { View::Session } else { View::Events };
            if until_end && life.has_ended() {
                let Some(audit) = self.get("/audit").await? else { return Ok(false) };
                ensure!(audit["intact"] == true, "its hash chain is broken: {audit}");
                return self.observe(life, view).await;
            }
            ensure!(!self.shared.is_overdue(), "it is not removed after the faults: {life:?}");
        }
    }

    /// Retries the failed session, and follows it to its next end. Returns whether it is still there.
    async fn retry(&mut self, life: &mut Life) -> anyhow::Result<bool> {
        // All sessions use the same key. If a predecessor had left it behind, the retry would have no effect.
        let with_key = |request: RequestBuilder| request.header("idempotency-key", "retry").json(&json!({}));
        let path = format!("/v1/sessions/{}/retry", self.id);
        let answer = self.write((Method::POST, &path), &[], with_key).await?;
        if matches!(answer.status.as_u16(), 404 | 409) {
            let is_there = self.observe(life, View::Session).await?;
            // Only a takeover can bring back what was not found, and `confirm_expiry` deals with that.
            let is_back = answer.status == StatusCode::NOT_FOUND && self.has_met_takeover();
            ensure!(!is_there || is_back, Undone(format!("its retry is refused: {answer}")));
            return Ok(is_there);
        }
        answer.json()?;
        life.retried();
        // The session fails again if this is late.
        let (path, open) = (format!("/v1/sessions/{}/signal", self.id), json!({"name": "open"}));
        let answer = self.write((Method::POST, &path), &[], |request| request.json(&open)).await?;
        ensure!(matches!(answer.status.as_u16(), 200..300 | 404 | 409), "its signal is refused: {answer}");
        let is_there = self.follow(life, true).await?;
        if is_there {
            self.shared.count(|counts| &mut counts.retried);
        }
        Ok(is_there)
    }

    async fn send_delete(&mut self) -> anyhow::Result<Answer> {
        let path = format!("/v1/sessions/{}", self.id);
        let answer = self.write((Method::DELETE, &path), &[], |request| request).await?;
        ensure!(matches!(answer.status.as_u16(), 200..300 | 404 | 409), "its deletion is refused: {answer}");
        Ok(answer)
    }

    /// Deletes the ended session. Returns whether that may have removed it, and not its expiry.
    async fn delete(&mut self) -> anyhow::Result<bool> {
        let answer = self.send_delete().await?;
        if answer.status.is_success() {
            self.shared.count(|counts| &mut counts.deleted);
        } else if answer.status == StatusCode::CONFLICT {
            // Only a session that a late start has created can be running.
            ensure!(!self.is_settled, Undone(format!("its deletion is refused: {answer}")));
        }
        Ok(answer.status != StatusCode::NOT_FOUND || !answer.is_prompt)
    }

    /// Returns whether the expiry of a session that was not found is final.
    ///
    /// A read does not wait until another region has the removal of a `geo` session, so a takeover may bring it back.
    /// A deletion waits for that, even if it finds nothing.
    async fn confirm_expiry(&mut self) -> anyhow::Result<bool> {
        if self.shared.durability == Durability::Local {
            return Ok(true);
        }
        let was_settled = self.is_settled;
        let answer = self.send_delete().await?;
        if answer.status == StatusCode::NOT_FOUND {
            return Ok(answer.is_prompt);
        }
        ensure!(
            !was_settled || self.has_met_takeover(),
            "it was not found, and then its deletion got {answer}"
        );
        // It runs again if the takeover has lost its end too.
        let mut status = answer.status;
        while status == StatusCode::CONFLICT {
            ensure!(!self.shared.is_overdue(), "it does not end after the faults");
            tokio::time::sleep(READ_PAUSE).await;
            status = self.send_delete().await?.status;
        }
        Ok(false)
    }
}
