//! Values of the budgets of tenants.

use machine::{Command, Key, Month, OnExceeded, Row, TenantBudget, Usage};

fn budget(on_exceeded: OnExceeded) -> TenantBudget {
    TenantBudget { cost_microusd: 601, tokens: 602, on_exceeded }
}

pub(crate) fn commands() -> [Command; 3] {
    [
        Command::LimitTenant { tenant: "t".into(), budget: Some(budget(OnExceeded::Stop)) },
        Command::LimitTenant { tenant: "t".into(), budget: None },
        Command::ResumeTenant { tenant: "t".into() },
    ]
}

pub(crate) fn rows() -> [(Key, Row); 2] {
    let spent = Usage { tokens_in: 603, tokens_out: 604, cost_microusd: 605 };
    [
        (Key::TenantBudget("t".into()), Row::TenantBudget(budget(OnExceeded::Pause))),
        (Key::Spend(Month(606), "t".into()), Row::Spend(spent)),
    ]
}
