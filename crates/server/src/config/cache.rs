//! `[cache]`: earlier answers of models, used again for identical requests.

use std::{collections::BTreeMap, num::NonZeroU64, time::Duration};

use engine::{CachePolicy, RoleCachePolicy};
use providers::CacheOptions;
use serde::{Deserialize, Serialize};

use super::capacity::cache_bytes;

const MEMORY_MIB: u64 = 64;

/// Cache of model answers.
///
/// By default, only answers to agents with `temperature: 0` are used again. `cache` in an agent overrides this, and so
/// does `enabled` for all agents of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Cache {
    /// Memory for answers in MiB, up to 65,536. 0 turns the cache off. Default: 64, or less below 4 GiB of memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Maximum size of an answer in KiB, up to 1,024. Larger ones are not stored. Default: 256.
    pub answer_kib_max: u64,
    /// Seconds for which an answer is used. Default: 7,200, which is 2 hours.
    pub max_age_seconds: u64,
    /// Seconds after which an answer expires in Redis at the latest. By default, it stays for as long as it is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared_max_age_seconds: Option<NonZeroU64>,
    /// Settings by role.
    pub roles: BTreeMap<String, RoleCache>,
}

/// Cache settings of a role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RoleCache {
    /// Whether answers are used again, whatever the temperature.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Seconds for which an answer is used. Default: `max_age_seconds` of `[cache]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u64>,
}

impl Default for Cache {
    fn default() -> Self {
        Self {
            memory_mib: None,
            answer_kib_max: 256,
            max_age_seconds: 7_200,
            shared_max_age_seconds: None,
            roles: BTreeMap::new(),
        }
    }
}

impl Cache {
    pub(super) fn check(&self) -> Result<(), String> {
        let memory_mib = self.memory_mib.unwrap_or(MEMORY_MIB);
        if memory_mib > 65_536 || !(1..=1_024).contains(&self.answer_kib_max) {
            return Err(format!(
                "[cache] needs memory_mib up to 65536 and answer_kib_max from 1 to 1024; found {} and {}",
                memory_mib, self.answer_kib_max
            ));
        }
        Ok(())
    }

    pub(crate) fn options(&self) -> CacheOptions {
        CacheOptions {
            bytes: cache_bytes(self.memory_mib, MEMORY_MIB),
            answer_bytes_max: self.answer_kib_max << 10,
            shared_max_age: self.shared_max_age_seconds.map(|seconds| Duration::from_secs(seconds.get())),
        }
    }

    pub(crate) fn policy(&self, cluster: u128) -> CachePolicy {
        let role = |role: &RoleCache| RoleCachePolicy {
            enabled: role.enabled,
            max_age: role.max_age_seconds.map(Duration::from_secs),
        };
        CachePolicy {
            cluster,
            max_age: Duration::from_secs(self.max_age_seconds),
            roles: self.roles.iter().map(|(name, settings)| (name.clone(), role(settings))).collect(),
        }
    }
}
