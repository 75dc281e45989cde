//! Filters for lists of sessions.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use api::{
    ApiError, Result,
    sessions::{ListQuery, TEXT_CHARS_MAX, parse_id},
};
use ids::{Seq, SessionId, ShardId, Timestamp};
use machine::{Read, SessionRow, SessionStatus, Sketch, Term};

use crate::times::parse_time;

/// How much of an input is searched for a text, in bytes.
const SEARCHED_BYTES_MAX: usize = 64 << 10;

/// Selects sessions. An empty filter selects all but trials.
#[derive(Debug, Default, PartialEq)]
pub struct Filter {
    pub(super) status: Option<SessionStatus>,
    workflow: Option<String>,
    label: Option<(String, String)>,
    pub(super) parent: Option<SessionId>,
    pub(super) since: Option<Timestamp>,
    pub(super) until: Option<Timestamp>,
    active_since: Option<Timestamp>,
    duration: Option<RangeInclusive<Duration>>,
    text: Option<Needle>,
    failed_queue: Option<String>,
    /// Only sessions of these shards that have changed since.
    changed: Option<BTreeMap<ShardId, Timestamp>>,
    /// Whether the matches are shown with their own usage.
    pub(super) shows_own_usage: bool,
    /// Whether trials match too.
    has_trials: bool,
}

impl Filter {
    /// Parses a client's filter.
    pub fn new(query: &ListQuery) -> Result<Self> {
        let known = SessionStatus::ALL.map(SessionStatus::name).join(", ");
        let status = query.status.as_deref().map(|name| {
            let found = SessionStatus::ALL.into_iter().find(|status| status.name() == name);
            found.ok_or_else(|| ApiError::invalid(format!("status: expected one of {known}; found {name:?}")))
        });
        let label = query.label.as_deref().map(|label| {
            let parts = label.split_once('=').filter(|(key, _)| !key.is_empty());
            let parts = parts.map(|(key, value)| (key.to_owned(), value.to_owned()));
            parts.ok_or_else(|| ApiError::invalid(format!("label: expected key=value; found {label:?}")))
        });
        let time = |field, text: &Option<String>| {
            text.as_deref().map(|text| parse_time(field, text).map_err(ApiError::invalid)).transpose()
        };
        let [min, max] =
            [query.min_duration_ms, query.max_duration_ms].map(|ms| ms.map(Duration::from_millis));
        let names_trials = query.label.as_deref().and_then(|label| label.split_once('='));
        let names_trials = names_trials.is_some_and(|(key, _)| key == machine::TRIAL_LABEL);
        Ok(Self {
            status: status.transpose()?,
            workflow: query.workflow.clone(),
            label: label.transpose()?,
            parent: query.parent.as_deref().map(parse_id).transpose()?,
            since: time("since", &query.since)?,
            until: time("until", &query.until)?,
            active_since: time("active_since", &query.active_since)?,
            duration: min.or(max).map(|_| min.unwrap_or_default()..=max.unwrap_or(Duration::MAX)),
            text: query.text.as_deref().map(Needle::new).transpose()?,
            failed_queue: query.failed_queue.clone(),
            changed: None,
            shows_own_usage: query.own_usage,
            has_trials: query.trials || names_trials || query.parent.is_some(),
        })
    }

    /// Selects only what has changed since a time, which differs between shards.
    pub fn changed_since(self, since: BTreeMap<ShardId, Timestamp>) -> Self {
        Self { changed: Some(since), ..self }
    }

    /// Whether the filter selects every session, and needs nothing but its row.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the filter may read the input of each session.
    pub(super) fn reads_input(&self) -> bool {
        self.text.is_some()
    }

    /// The terms that every match has.
    pub(super) fn sketch(&self) -> Sketch {
        let terms = [
            self.workflow.as_deref().map(Term::Workflow),
            self.label.as_ref().map(|(key, value)| Term::Label(key, value)),
            self.status.and_then(Term::of_status),
            self.failed_queue.as_ref().map(|_| Term::Failed),
        ];
        terms.into_iter().flatten().collect()
    }

    /// Whether a session matches in what is settled when it starts.
    pub(super) fn matches_start(&self, id: SessionId, row: &SessionRow) -> bool {
        let has_changed = |changed: &BTreeMap<ShardId, Timestamp>| {
            changed.get(&id.shard()).is_some_and(|since| row.updated_at >= *since)
        };
        (self.has_trials || row.trial().is_none())
            && self.workflow.as_ref().is_none_or(|workflow| row.workflow == *workflow)
            && self.label.as_ref().is_none_or(|label| row.labels.contains(label))
            && self.parent.is_none_or(|id| row.parent().is_some_and(|parent| parent.session == id))
            && self.changed.as_ref().is_none_or(has_changed)
    }

    /// Whether a session matches in all that depends on how far it has got.
    pub(super) fn matches_state(
        &self,
        view: &impl Read,
        id: SessionId,
        row: &SessionRow,
        now: Timestamp,
    ) -> bool {
        let took = match row.status {
            SessionStatus::Queued => Duration::ZERO,
            _ => row.ended_at.unwrap_or(now).since(row.began_at()),
        };
        self.status.is_none_or(|status| row.status == status)
            && self.active_since.is_none_or(|since| row.ended_at.is_none_or(|ended| ended >= since))
            && self.duration.as_ref().is_none_or(|duration| duration.contains(&took))
            && self.failed_queue.as_deref().is_none_or(|queue| has_failed_in(view, row, queue))
            && self.text.as_ref().is_none_or(|text| text.is_in_row(id, row) || text.is_in_input(view, id))
    }
}

fn has_failed_in(view: &impl Read, row: &SessionRow, wanted: &str) -> bool {
    view.definition(row.definition).is_some_and(|definition| row.failed_queue(&definition) == Some(wanted))
}

/// A text to search for, in lower case.
#[derive(Debug, PartialEq)]
struct Needle {
    plain: String,
    /// As it appears within a JSON string.
    escaped: String,
}

impl Needle {
    fn new(text: &str) -> Result<Self> {
        let length = text.chars().count();
        if length > TEXT_CHARS_MAX {
            let detail = format!("text: expected at most {TEXT_CHARS_MAX} characters; found {length}");
            return Err(ApiError::invalid(detail));
        }
        let plain = fold(text);
        let quoted = serde_json::Value::from(plain.as_str()).to_string();
        Ok(Self { escaped: quoted[1..quoted.len() - 1].to_owned(), plain })
    }

    fn is_in_row(&self, id: SessionId, row: &SessionRow) -> bool {
        let is_in = |text: &str| fold(text).contains(&self.plain);
        is_in(&id.to_string())
            || is_in(&row.workflow)
            || row.labels.iter().any(|(key, value)| is_in(&format!("{key}={value}")))
            || row
                .error
                .as_ref()
                .is_some_and(|error| is_in(&error.failure.code) || is_in(&error.failure.message))
    }

    fn is_in_input(&self, view: &impl Read, id: SessionId) -> bool {
        let Some(stored) = view.value(id, Seq(0)) else { return false };
        let mut input = Vec::new();
        view.write_content(&stored, &mut |piece| {
            input.extend_from_slice(&piece[..piece.len().min(SEARCHED_BYTES_MAX - input.len())]);
            input.len() < SEARCHED_BYTES_MAX
        });
        let input = fold(&String::from_utf8_lossy(&input));
        input.contains(&self.escaped) || (self.escaped != self.plain && input.contains(&self.plain))
    }
}

/// The text in lower case. The Greek sigma has two such forms, depending on its place in a word.
fn fold(text: &str) -> String {
    let lower = text.to_lowercase();
    if lower.contains('ς') { lower.replace('ς', "σ") } else { lower }
}
