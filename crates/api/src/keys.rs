//! The keys with which nodes encrypt their data.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Text,
    endpoint::{Describe, Endpoint},
    operations::Operation,
};

/// Lists the keys of every node.
pub const LIST: Endpoint<(), (), KeyList> = Endpoint::new(Operation::ListKeys, |doc| {
    doc.summary("List the keys with which every node encrypts its data, without their secrets");
});

/// Rotates a key on every node.
pub const ROTATE: Endpoint<(), RotateKeys, KeyList> = Endpoint::new(Operation::RotateKeys, |doc| {
    doc.summary(
        "Give every encrypted node a new data key, or wrap its data keys with the current master key",
    );
    doc.description("A node has done so unless it is missing or has an `error`.");
    doc.optional_body();
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &ROTATE];

/// Which key to rotate.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateKeys {
    /// Wrap the data keys with the current master key, instead of making a new data key.
    #[serde(default)]
    pub master: bool,
}

/// The keys of all nodes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct KeyList {
    /// Nodes that responded.
    pub nodes: Vec<NodeKeys>,
    /// Nodes that did not respond.
    pub nodes_missing: Vec<u64>,
}

/// The keys of one node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NodeKeys {
    /// Id of the node.
    pub node: u64,
    /// `encrypting` while plaintext may be left in its files, and `rotating` while it needs an old data key.
    #[schemars(extend("enum" = ["off", "encrypting", "rotating", "encrypted"]))]
    pub state: Cow<'static, str>,
    /// Id of the master key that wraps its data keys.
    pub master: Option<String>,
    /// Its data keys. New values get the last one.
    pub data_keys: Vec<DataKey>,
    /// Number of its rows and log entries, while they are being moved to that key.
    pub values: Option<u64>,
    /// How many of those are left. At 0, the node replaces the files that have their former versions.
    pub values_left: Option<u64>,
    /// Why its last attempt to move them has failed. It tries again.
    pub problem: Option<String>,
    /// Why it has not carried out this request for a rotation.
    pub error: Option<String>,
}

impl NodeKeys {
    /// A node that does not encrypt.
    #[must_use]
    pub fn off(node: u64) -> Self {
        Self {
            node,
            state: "off".into(),
            master: None,
            data_keys: Vec::new(),
            values: None,
            values_left: None,
            problem: None,
            error: None,
        }
    }
}

/// A data key.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DataKey {
    /// Its number on its node.
    pub id: u32,
    /// When it was made.
    pub created_at: Text<Timestamp>,
}
