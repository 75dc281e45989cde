//! `[memory]`: records of agents that outlive their sessions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Provider;

/// Agent memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Memory {
    /// Memory for the indexes of the namespaces searched last, in MiB. An index takes about as much as the texts in it;
    /// the two large ones searched last are kept even if they do not fit. Default: 256, or less below 4 GiB of memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_mib: Option<u64>,
    /// `provider/model` that turns texts into vectors, for searches by meaning. Without it, searches are by words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub embed: Option<String>,
    /// Namespaces with more records keep the vectors for searches in Redis instead of the memory of each node, if
    /// `[redis]` names a Redis with vector sets, which are part of release 8. Default: 10,000.
    pub redis_above: u64,
    /// Whether a node with `[encryption]` gives vectors to Redis, which can only search them unencrypted. They reveal
    /// much of their texts. Default: false, which keeps them in the memory of each node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub redis_plaintext: bool,
}

impl Default for Memory {
    fn default() -> Self {
        Self { index_mib: None, embed: None, redis_above: 10_000, redis_plaintext: false }
    }
}

impl Memory {
    pub(super) fn check(&self, providers: &BTreeMap<String, Provider>) -> Result<(), String> {
        let Some(embed) = &self.embed else { return Ok(()) };
        let Some((name, _)) = embed.split_once('/').filter(|(_, model)| !model.is_empty()) else {
            return Err(format!("memory.embed: expected provider/model, found {embed:?}"));
        };
        match providers.get(name) {
            None => Err(format!("memory.embed: {name:?} names no configured provider")),
            Some(provider) if !providers::Wire::from(provider.wire).has_embeddings() => {
                Err(format!("memory.embed: {name:?} has no embeddings in its wire format"))
            }
            Some(_) => Ok(()),
        }
    }
}
