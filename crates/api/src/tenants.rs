//! The quotas and the status of tenants.

use std::collections::BTreeMap;

use machine::Quota;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    budgets::tenant_schema,
    endpoint::{Describe, Done, Endpoint},
    error::{ApiError, Result},
    number::WholeNumber,
    operations::Operation,
    paging::{Listed, Position},
    text::Text,
};

/// The name of a tenant's monthly limit of tokens, which its budget has.
pub const TOKENS: &str = "tokens";
/// The name of its monthly limit of cost.
pub const COST: &str = "cost_microusd";

/// Gets the caller's tenant.
pub const GET: Endpoint<(), (), TenantList> = Endpoint::new(Operation::GetTenant, |doc| {
    doc.summary("Get the status of the caller's tenant, its quotas and what it uses of them");
});

/// Lists tenants.
pub const LIST: Endpoint<TenantQuery, (), TenantList> = Endpoint::new(Operation::ListTenants, |doc| {
    doc.summary(
        "List the tenants that have credentials, sessions, quotas, a budget or another status than active",
    );
});

/// Changes quotas.
pub const SET: Endpoint<(), SetQuotasRequest, Done> = Endpoint::new(Operation::SetQuotas, |doc| {
    doc.summary("Change some quotas of a tenant, for all regions together").path("tenant", tenant_schema());
});

/// Suspends a tenant.
pub const SUSPEND: Endpoint<(), (), Done> = Endpoint::new(Operation::SuspendTenant, |doc| {
    doc.summary("Let a tenant only read, cancel and delete sessions, and finish those under way")
        .path("tenant", tenant_schema());
});

/// Makes a tenant active again.
pub const RESUME: Endpoint<(), (), Done> = Endpoint::new(Operation::ResumeTenant, |doc| {
    doc.summary("End the suspension of a tenant, or let the name of a deleted one be used again")
        .path("tenant", tenant_schema());
});

/// Deletes a tenant.
pub const DELETE: Endpoint<(), (), Done> = Endpoint::new(Operation::DeleteTenant, |doc| {
    doc.summary("Refuse all requests of a tenant, and begin to remove its data")
        .description(
            "The removal cannot be stopped. It is complete when the status of the tenant is `deleted`.",
        )
        .path("tenant", tenant_schema());
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&GET, &LIST, &SET, &SUSPEND, &RESUME, &DELETE];

/// Which tenants to list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantQuery {
    /// Only this one, whatever it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Page size; values outside 1 to 1,000 are clamped. Without it, the page has the rest of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Text<Position>>,
}

/// Tenants with their quotas.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TenantList {
    /// Sorted by name. A router adds up all regions, unless their limits or statuses are their own.
    pub tenants: Vec<TenantState>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<Position>>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// A tenant.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TenantState {
    /// Its name.
    pub tenant: String,
    /// `active`, `suspended`, `deleting` or `deleted`.
    pub status: String,
    /// Since when it has that status; null if it is active.
    pub since: Option<String>,
    /// All quotas, with a limit or without.
    pub quotas: Vec<QuotaUse>,
    /// During and after its deletion: the kinds of its data that a scan of all shards still finds.
    pub remaining: Vec<String>,
    /// At a router that does not add up the regions: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Listed for TenantState {
    fn position(&self) -> Position {
        Position::of(&[&self.tenant])
    }
}

/// What a tenant uses of a quota.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct QuotaUse {
    /// The name of the quota.
    pub quota: String,
    /// The amount in use; null if that is not counted, because no quota needs it.
    pub used: Option<u64>,
    /// At a node of a world whose limits count all regions together: the part of `used` that is of other regions. They
    /// are included only if there is a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_elsewhere: Option<u64>,
    /// The limit; null for none.
    pub limit: Option<u64>,
    /// When the use is 0 again by itself; null if only the tenant can lower it.
    pub resets_at: Option<String>,
}

/// Changes of a tenant's quotas.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetQuotasRequest {
    /// New limits by the names of their quotas; the others stay. Null removes the tenant's own limit, so that the
    /// default applies. `tokens` and `cost_microusd` change its monthly budget.
    #[schemars(schema_with = "quotas_schema")]
    pub quotas: BTreeMap<String, Option<WholeNumber>>,
}

/// Checked changes of quotas, in which 0 removes a limit.
#[derive(Debug, Clone, Default)]
pub struct QuotaChanges {
    /// Those that are not part of the budget.
    pub limits: Vec<(Quota, u64)>,
    /// The monthly limit of tokens.
    pub tokens: Option<u64>,
    /// The monthly limit of cost, in millionths of a US dollar.
    pub cost_microusd: Option<u64>,
}

impl SetQuotasRequest {
    /// The requested changes.
    ///
    /// # Errors
    ///
    /// There is none, a quota is unknown, or a limit is invalid.
    pub fn changes(&self) -> Result<QuotaChanges> {
        if self.quotas.is_empty() {
            return Err(ApiError::invalid("quotas: expected at least one"));
        }
        let mut changes = QuotaChanges::default();
        for (name, given) in &self.quotas {
            let limit = given.as_ref().map_or(Some(0), |number| number.get().filter(|number| *number > 0));
            let limit = limit.ok_or_else(|| {
                ApiError::invalid(format!("quotas.{name}: expected a whole number above 0, or null"))
            })?;
            match (Quota::ALL.into_iter().find(|quota| quota.name() == name), name.as_str()) {
                (Some(quota), _) => changes.limits.push((quota, limit)),
                (None, TOKENS) => changes.tokens = Some(limit),
                (None, COST) => changes.cost_microusd = Some(limit),
                (None, _) => {
                    let known = names().collect::<Vec<_>>().join(", ");
                    return Err(ApiError::invalid(format!("quotas.{name}: expected one of {known}")));
                }
            }
        }
        Ok(changes)
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    Quota::ALL.into_iter().map(Quota::name).chain([TOKENS, COST])
}

fn quotas_schema(_: &mut SchemaGenerator) -> Schema {
    let limit = json!({"type": ["integer", "null"], "minimum": 1, "maximum": i64::MAX});
    let properties: Map<String, Value> = names().map(|name| (name.to_owned(), limit.clone())).collect();
    json_schema!({"type": "object", "properties": properties, "additionalProperties": false, "minProperties": 1})
}
