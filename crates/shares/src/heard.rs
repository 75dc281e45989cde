//! The last answers of other nodes about budget keys, which count while a shard or a region gives no new ones.

use std::time::Duration;

use hashbrown::HashMap;
use ids::{RegionId, ShardId};
use machine::KeySpend;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

/// For how long the answer of a region is used without asking again.
const FRESH: Duration = Duration::from_secs(1);
/// A place that has not answered is left alone for this many times the wait for it, so that it delays few calls.
const SILENCE_PER_WAIT: u32 = 5;
/// Maximum number of answers that are remembered.
const ANSWERS_MAX: usize = 65_536;

/// Where a part of a key's spend is, if not on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Place {
    Shard(ShardId),
    Region(RegionId),
}

/// What a key has spent in a place.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Question {
    pub(crate) place: Place,
    pub(crate) tenant: String,
    pub(crate) key: String,
}

pub(crate) struct Heard {
    /// With the times at which they were asked for.
    answers: Cache<Question, (Instant, KeySpend)>,
    silent_until: Mutex<HashMap<Place, Instant>>,
}

impl Heard {
    pub(crate) fn new() -> Self {
        Self { answers: Cache::new(ANSWERS_MAX), silent_until: Mutex::default() }
    }

    /// The spend that counts without asking; `None` if the place has to be asked.
    pub(crate) fn known(&self, question: &Question, now: Instant) -> Option<KeySpend> {
        if self.silent_until.lock().get(&question.place).is_some_and(|until| now < *until) {
            return Some(self.last(question));
        }
        let (asked_at, spend) = self.answers.get(question)?;
        (matches!(question.place, Place::Region(_)) && now < asked_at + FRESH).then_some(spend)
    }

    /// Takes an answer or the lack of one, and returns the spend that counts.
    pub(crate) fn note(
        &self,
        question: Question,
        (asked_at, now): (Instant, Instant),
        answer: Option<KeySpend>,
    ) -> KeySpend {
        let Some(spend) = answer else {
            self.silent_until.lock().insert(question.place, now + (now - asked_at) * SILENCE_PER_WAIT);
            return self.last(&question);
        };
        // Most shards have nothing of a key, and their answers would displace those that matter.
        if spend == KeySpend::default() && matches!(question.place, Place::Shard(_)) {
            self.answers.remove(&question);
        } else {
            self.answers.insert(question, (asked_at, spend));
        }
        spend
    }

    pub(crate) fn forget(&self, tenant: &str, key: &str) {
        self.answers.retain(|question, _| question.tenant != tenant || question.key != key);
    }

    fn last(&self, question: &Question) -> KeySpend {
        self.answers.get(question).map(|(_, spend)| spend).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use machine::Usage;

    use super::*;

    #[test]
    fn a_silent_place_counts_with_its_last_answer_and_is_asked_again_later() {
        let spend = KeySpend { spent: Usage { tokens_in: 7, ..Usage::default() }, ..KeySpend::default() };
        let (heard, began) = (Heard::new(), Instant::now());
        let at = |seconds: u64| began + Duration::from_secs(seconds);
        for (place, at_once) in [(Place::Shard(ShardId(1)), None), (Place::Region(RegionId(1)), Some(spend))]
        {
            let about = |key: &str| Question { place, tenant: "t".to_owned(), key: key.to_owned() };
            heard.note(about("a"), (at(0), at(0)), Some(spend));
            assert_eq!([0, 1].map(|now| heard.known(&about("a"), at(now))), [at_once, None]);
            assert_eq!(heard.note(about("a"), (at(1), at(2)), None), spend);
            assert_eq!([6, 7].map(|now| heard.known(&about("a"), at(now))), [Some(spend), None]);
            assert_eq!(heard.known(&about("b"), at(6)), Some(KeySpend::default()));
        }
    }
}
