//! Scores of sessions.

use api::{ApiError, Result, sessions::ScoreRequest};
use ids::SessionId;
use machine::{Command, Feature, ReviewUpdate, Score, limits};
use serde_json::json;

use super::Steering;

impl Steering {
    /// Sets or removes a score. `by` is the caller's subject, if the node authenticates its clients.
    pub async fn score(
        &self,
        tenant: &str,
        id: SessionId,
        request: ScoreRequest,
        by: Option<&str>,
    ) -> Result<()> {
        let ScoreRequest { name, value, comment } = request;
        if !(1..=limits::UPDATE_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(ApiError::invalid(format!(
                "name: expected 1 to {} bytes",
                limits::UPDATE_NAME_BYTES_MAX
            )));
        }
        if value.is_none() && !comment.is_empty() {
            return Err(ApiError::invalid("comment: it needs a value, as null removes the score"));
        }
        let group = self.store.check_owner(tenant, id).await?;
        self.shards.check_level(group, Feature::Trials.level(), "a score needs").await?;
        let by = by.unwrap_or("anonymous");
        let by = by[..by.floor_char_boundary(limits::NAME_BYTES_MAX)].to_owned();
        let value = value.map(|value| json!(value).to_string()).unwrap_or_default();
        let update = Box::new(ReviewUpdate::Score(Score { name, value, comment, by }));
        self.shards.propose(group, Command::Review { session: id, update }).await.map(drop)
    }
}
