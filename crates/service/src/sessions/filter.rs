//! Filters for lists of sessions.

use std::collections::BTreeMap;

use api::{ApiError, sessions::parse_id};
use ids::{SessionId, ShardId, Timestamp};
use machine::{SessionRow, SessionStatus};

/// Selects sessions by status, workflow, label and parent. An empty filter selects all.
#[derive(Debug, Default)]
pub struct Filter {
    status: Option<SessionStatus>,
    workflow: Option<String>,
    label: Option<(String, String)>,
    pub(super) parent: Option<SessionId>,
    /// Only sessions of these shards that have changed since.
    changed: Option<BTreeMap<ShardId, Timestamp>>,
}

impl Filter {
    /// Parses a client's filter. A label is written `key=value`.
    pub fn new(
        status: Option<&str>,
        workflow: Option<String>,
        label: Option<&str>,
    ) -> Result<Self, ApiError> {
        let known = SessionStatus::ALL.map(SessionStatus::name).join(", ");
        let status = status.map(|name| {
            let found = SessionStatus::ALL.into_iter().find(|status| status.name() == name);
            found.ok_or_else(|| ApiError::invalid(format!("status: expected one of {known}; found {name:?}")))
        });
        let label = label.map(|label| {
            let parts = label.split_once('=').filter(|(key, _)| !key.is_empty());
            let parts = parts.map(|(key, value)| (key.to_owned(), value.to_owned()));
            parts.ok_or_else(|| ApiError::invalid(format!("label: expected key=value; found {label:?}")))
        });
        Ok(Self {
            status: status.transpose()?,
            workflow,
            label: label.transpose()?,
            parent: None,
            changed: None,
        })
    }

    /// Selects only the children of a session, if a client has named one.
    pub fn children_of(self, parent: Option<&str>) -> Result<Self, ApiError> {
        Ok(Self { parent: parent.map(parse_id).transpose()?, ..self })
    }

    /// Selects only what has changed since a time, which differs between shards.
    pub fn changed_since(self, since: BTreeMap<ShardId, Timestamp>) -> Self {
        Self { changed: Some(since), ..self }
    }

    /// Whether the filter selects every session.
    pub(super) fn is_empty(&self) -> bool {
        self.status.is_none()
            && self.workflow.is_none()
            && self.label.is_none()
            && self.parent.is_none()
            && self.changed.is_none()
    }

    pub(super) fn matches_status(&self, row: &SessionRow) -> bool {
        self.status.is_none_or(|status| row.status == status)
    }

    pub(super) fn matches_all_but_status(&self, id: SessionId, row: &SessionRow) -> bool {
        let has_changed = |changed: &BTreeMap<ShardId, Timestamp>| {
            changed.get(&id.shard()).is_some_and(|since| row.updated_at >= *since)
        };
        self.workflow.as_ref().is_none_or(|workflow| row.workflow == *workflow)
            && self.label.as_ref().is_none_or(|label| row.labels.contains(label))
            && self.parent.is_none_or(|id| row.parent().is_some_and(|parent| parent.session == id))
            && self.changed.as_ref().is_none_or(has_changed)
    }
}
