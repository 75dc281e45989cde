//! The budgets of tenants.

use machine::{OnExceeded, TenantBudget};

use proto::storage;

pub(super) fn encode_budget(budget: TenantBudget) -> storage::TenantBudget {
    let TenantBudget { cost_microusd, tokens, on_exceeded } = budget;
    storage::TenantBudget { cost_microusd, tokens, pauses: on_exceeded == OnExceeded::Pause }
}

pub(super) fn decode_budget(budget: storage::TenantBudget) -> TenantBudget {
    let storage::TenantBudget { cost_microusd, tokens, pauses } = budget;
    TenantBudget {
        cost_microusd,
        tokens,
        on_exceeded: if pauses { OnExceeded::Pause } else { OnExceeded::Stop },
    }
}
