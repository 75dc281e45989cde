//! The clock of a node for tests.

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Endpoint},
    operations::Operation,
    text::Text,
};

/// Maximum time that a node skips in all, in milliseconds.
pub const SKIP_MS_MAX: u64 = 100 * 366 * 86_400_000;

/// Skips time.
pub const SKIP: Endpoint<(), SkipRequest, Skipped> = Endpoint::new(Operation::SkipTime, |doc| {
    doc.summary("Skip time on a node for tests").description(
        "Only `orchestra dev --skip-time` does this. All its sessions see the jump, and the timers that are due \
         have fired when it responds. The timeouts of running attempts and the leases of workers keep real time.",
    );
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&SKIP];

/// How far to skip. Set one of the fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipRequest {
    /// So many milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by_ms: Option<u64>,
    /// To the next timer of this session or its descendants. Nothing is skipped while any of them has work under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
}

/// What was skipped.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Skipped {
    /// The node's time afterwards.
    pub now: Text<Timestamp>,
    /// How far its clock has jumped, in milliseconds.
    pub skipped_ms: u64,
}
