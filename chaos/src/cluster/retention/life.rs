//! What a client knows of one session, and whether the next response agrees with it.
//!
//! Retention follows the clock of a shard, which faults move against every other clock. So no rule here measures time.
//! If a session is gone, its shard's clock must have reached the end of its retention. That clock never goes back, so
//! the next session of the shard cannot have been created before then.

use std::fmt;

use anyhow::ensure;
use ids::Timestamp;
use serde_json::Value;

use super::content::{RETENTION_MS, Seen};

/// A contradiction between responses that are each sound. A takeover that loses entries explains it.
#[derive(Debug)]
pub(super) struct Undone(pub(super) String);

impl fmt::Display for Undone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A time that a shard's clock must have reached, and why.
#[derive(Debug, Clone, Default)]
pub(super) struct Reached {
    pub(super) at: Timestamp,
    pub(super) because: String,
}

/// A session whose start was acknowledged.
#[derive(Debug)]
pub(super) struct Life {
    number: usize,
    /// What was known before the start was sent.
    before: Reached,
    latest: Option<Seen>,
    /// The hashes of the events that were read.
    hashes: Vec<Value>,
}

impl Life {
    pub(super) fn new(number: usize, before: Reached) -> Self {
        Self { number, before, latest: None, hashes: Vec::new() }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.latest.as_ref().is_some_and(|latest| latest.has_ended)
    }

    /// The earliest time at which its retention can end.
    pub(super) fn expires_at(&self) -> Timestamp {
        self.latest.as_ref().map_or(self.before.at, |latest| latest.changed_at).plus_millis(RETENTION_MS)
    }

    /// Whether a response shows a session that was created after this one: a start that is repeated, or delayed, until
    /// its session is gone begins another.
    pub(super) fn is_replaced_by(&self, seen: &Seen) -> bool {
        self.latest.as_ref().is_some_and(|latest| seen.created_at > latest.created_at)
    }

    /// Whether a response shows this session or an earlier one.
    pub(super) fn is_back_in(&self, seen: &Seen) -> bool {
        self.latest.is_some() && !self.is_replaced_by(seen)
    }

    /// Notes an acknowledged retry, which has added an event.
    pub(super) fn retried(&mut self) {
        if let Some(latest) = &mut self.latest {
            latest.has_ended = false;
            latest.events += 1;
        }
    }

    /// Compares a response with all earlier ones.
    pub(super) fn observe(&mut self, mut seen: Seen) -> anyhow::Result<()> {
        ensure!(seen.number == self.number, Undone(format!("its id shows session {}", seen.number)));
        let (Reached { at, because }, created_at) = (&self.before, seen.created_at);
        ensure!(created_at >= *at, Undone(format!("it was created at {created_at}, before {at}: {because}")));
        if let Some(latest) = &self.latest {
            let is_same =
                seen.has_ended && (seen.events, seen.changed_at) == (latest.events, latest.changed_at);
            let may_follow = if latest.has_ended { is_same } else { seen.events >= latest.events };
            ensure!(
                created_at == latest.created_at && may_follow,
                Undone(format!("it was {latest:?}, and is now {:?}", Seen { hashes: Vec::new(), ..seen }))
            );
        }
        let hashes = std::mem::take(&mut seen.hashes);
        if !hashes.is_empty() {
            ensure!(hashes.starts_with(&self.hashes), Undone("its events have changed".to_owned()));
            self.hashes = hashes;
        }
        self.latest = Some(seen);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended() -> Seen {
        let (created_at, changed_at) = (Timestamp(10), Timestamp(20));
        Seen {
            number: 7,
            created_at,
            changed_at,
            has_ended: true,
            events: 2,
            hashes: vec![1.into(), 2.into()],
        }
    }

    fn after_its_end() -> Life {
        let mut life = Life::new(7, Reached::default());
        life.observe(ended()).unwrap();
        life
    }

    #[test]
    fn an_ended_session_changes_only_by_a_retry() {
        after_its_end().observe(ended()).unwrap();
        let longer = Seen { events: 3, hashes: vec![1.into(), 2.into(), 3.into()], ..ended() };
        for other in [
            longer.clone(),
            Seen { number: 6, ..ended() },
            Seen { created_at: Timestamp(9), ..ended() },
            Seen { has_ended: false, ..ended() },
            Seen { hashes: vec![1.into(), 4.into()], ..ended() },
        ] {
            assert!(after_its_end().observe(other).unwrap_err().is::<Undone>());
        }
        let mut life = after_its_end();
        life.retried();
        assert!(life.observe(ended()).is_err(), "the retry has had no effect");
        life.observe(longer).unwrap();
    }

    #[test]
    fn the_next_session_reveals_an_early_removal() {
        let at = after_its_end().expires_at();
        assert_eq!(at, Timestamp(20).plus_millis(RETENTION_MS));
        let next = || Life::new(7, Reached { at, because: "the one before was gone".to_owned() });
        next().observe(Seen { created_at: at, ..ended() }).unwrap();
        let error = next().observe(Seen { created_at: Timestamp(at.0 - 1), ..ended() }).unwrap_err();
        assert!(error.to_string().ends_with("the one before was gone"), "{error}");
        // A session that nobody has read has lasted as long.
        assert_eq!(next().expires_at(), at.plus_millis(RETENTION_MS));
    }

    #[test]
    fn a_session_that_a_late_start_has_created_is_not_the_old_one() {
        let (life, later) = (after_its_end(), Seen { created_at: Timestamp(11), ..ended() });
        assert!(life.is_replaced_by(&later) && !life.is_back_in(&later));
        assert!(!life.is_replaced_by(&ended()) && life.is_back_in(&ended()));
    }
}
