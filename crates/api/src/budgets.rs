//! What tenants spend on models in a month, and their budgets.

use machine::{OnExceeded, TenantBudget, Usage, limits::NAME_BYTES_MAX};
use schemars::{JsonSchema, Schema, json_schema};
use serde::{Deserialize, Serialize};

use crate::{
    endpoint::{Describe, Done, Endpoint},
    error::{ApiError, Result},
    number::{WholeNumber, nullable},
    operations::Operation,
    paging::{Listed, Position},
    text::Text,
};

/// Lists spend and budgets.
pub const LIST: Endpoint<BudgetQuery, (), BudgetList> = Endpoint::new(Operation::ListBudgets, |doc| {
    doc.summary("Get what the tenant has spent on models in this month, and its budget");
});

/// Sets the budget of a tenant.
pub const SET: Endpoint<(), SetBudgetRequest, Done> = Endpoint::new(Operation::SetBudget, |doc| {
    doc.summary(
        "Set what a tenant may spend in a month, in all regions together; what is absent stays as it is",
    )
    .path("tenant", tenant_schema());
});

/// Removes the budget of a tenant.
pub const REMOVE: Endpoint<(), (), Done> = Endpoint::new(Operation::RemoveBudget, |doc| {
    doc.summary("Remove the budget of a tenant, if it has one").path("tenant", tenant_schema());
});

pub(crate) const ENDPOINTS: &[&dyn Describe] = &[&LIST, &SET, &REMOVE];

pub(crate) fn tenant_schema() -> Schema {
    json_schema!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX})
}

/// Whose budgets to list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetQuery {
    /// List every tenant that has a budget or has spent something, instead of the caller's. Needs an admin token.
    #[serde(default)]
    pub all_tenants: bool,
    /// Page size; values outside 1 to 1,000 are clamped. Without it, the page has the rest of the list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// `next_cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<Text<Position>>,
}

/// The spend and the budgets of tenants.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct BudgetList {
    /// Sorted by tenant. A router adds up all regions, unless each has limits of its own.
    pub budgets: Vec<TenantBalance>,
    /// `cursor` for the next page; null on the last page.
    pub next_cursor: Option<Text<Position>>,
    /// At a router: the regions that take no requests. Only what they last reported against a limit counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

/// What a tenant has spent, and may spend.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TenantBalance {
    /// The tenant.
    pub tenant: String,
    /// The present month in UTC, such as `2027-01`.
    pub month: String,
    /// What it has spent in this month. At a node, this includes other regions for what has a limit.
    pub spent: Spend,
    /// At a node of a world whose limits count all regions together: the part of `spent` that is of other regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spent_elsewhere: Option<Spend>,
    /// What it spent in the month before.
    pub spent_last_month: Spend,
    /// Its limit of cost in millionths of a US dollar; null for none.
    pub cost_microusd: Option<u64>,
    /// Its limit of tokens; null for none.
    pub tokens: Option<u64>,
    /// `pause` or `stop`; null without a budget.
    pub on_exceeded: Option<String>,
    /// Whether a limit is reached.
    pub exceeded: bool,
    /// At a router, if each region has limits of its own: the name of the region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Listed for TenantBalance {
    fn position(&self) -> Position {
        Position::of(&[&self.tenant])
    }
}

/// What was spent on models.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct Spend {
    /// Cost in millionths of a US dollar.
    pub cost_microusd: u64,
    /// Tokens sent and received.
    pub tokens: u64,
}

impl From<Usage> for Spend {
    fn from(usage: Usage) -> Self {
        Self { cost_microusd: usage.cost_microusd, tokens: usage.tokens_in.saturating_add(usage.tokens_out) }
    }
}

/// A change of the budget of a tenant, with at least one limit. What is absent stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("not" = {"properties": {"cost_microusd": {"type": "null"}, "tokens": {"type": "null"}}}))]
pub struct SetBudgetRequest {
    /// The limit of cost in millionths of a US dollar; null for none.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub cost_microusd: Option<Option<WholeNumber>>,
    /// The limit of tokens, sent and received; null for none.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub tokens: Option<Option<WholeNumber>>,
    /// What happens to a session that needs a model at a limit: `pause`, as in a new budget, or `stop`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["pause", "stop", null]))]
    pub on_exceeded: Option<String>,
}

impl SetBudgetRequest {
    /// The budget after the change.
    ///
    /// # Errors
    ///
    /// A field is invalid, or there is no limit.
    pub fn budget(&self, before: Option<TenantBudget>) -> Result<TenantBudget> {
        let before =
            before.unwrap_or(TenantBudget { cost_microusd: 0, tokens: 0, on_exceeded: OnExceeded::Pause });
        let limit = |field: &str, given: &Option<WholeNumber>| {
            let invalid = || ApiError::invalid(format!("{field}: expected a whole number above 0, or null"));
            given
                .as_ref()
                .map_or(Ok(0), |number| number.get().filter(|number| *number > 0).ok_or_else(invalid))
        };
        let cost_microusd =
            self.cost_microusd.as_ref().map(|given| limit("cost_microusd", given)).transpose()?;
        let tokens = self.tokens.as_ref().map(|given| limit("tokens", given)).transpose()?;
        if cost_microusd.unwrap_or(0) == 0 && tokens.unwrap_or(0) == 0 {
            return Err(ApiError::invalid(
                "expected `cost_microusd`, `tokens` or both; DELETE removes a budget",
            ));
        }
        let name = self.on_exceeded.as_deref().unwrap_or_else(|| before.on_exceeded.name());
        let on_exceeded = OnExceeded::ALL.into_iter().find(|option| option.name() == name);
        let on_exceeded =
            on_exceeded.ok_or_else(|| ApiError::invalid("on_exceeded: expected `pause` or `stop`"))?;
        Ok(TenantBudget {
            cost_microusd: cost_microusd.unwrap_or(before.cost_microusd),
            tokens: tokens.unwrap_or(before.tokens),
            on_exceeded,
        })
    }
}
