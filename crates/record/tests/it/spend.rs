//! Values of the budgets of tenants.

use ids::RegionId;
use machine::{Command, Key, Month, OnExceeded, RegionUse, Row, TenantBudget, Usage};

fn budget(on_exceeded: OnExceeded) -> TenantBudget {
    TenantBudget { cost_microusd: 601, tokens: 602, on_exceeded }
}

fn regions() -> Vec<(RegionId, u64)> {
    vec![(RegionId(607), 608), (RegionId(609), 610)]
}

pub(crate) fn commands() -> [Command; 4] {
    [
        Command::LimitTenant { tenant: "t".into(), budget: Some(budget(OnExceeded::Stop)) },
        Command::LimitTenant { tenant: "t".into(), budget: None },
        Command::ResumeTenant { tenant: "t".into() },
        Command::RecordRegionUse(vec![RegionUse { month: Month(611), name: "n".into(), regions: regions() }]),
    ]
}

pub(crate) fn rows() -> [(Key, Row); 3] {
    let spent = Usage { tokens_in: 603, tokens_out: 604, cost_microusd: 605 };
    [
        (Key::TenantBudget("t".into()), Row::TenantBudget(budget(OnExceeded::Pause))),
        (Key::Spend(Month(606), "t".into()), Row::Spend(spent)),
        (Key::RegionUse(Month(611), "n".into()), Row::RegionUse(regions())),
    ]
}
