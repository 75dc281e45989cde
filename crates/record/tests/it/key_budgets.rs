//! Values of budgets by key.

use ids::Timestamp;
use machine::{
    Command, History, Key, KeyBudget, KeyLimits, KeySpendRow, OnExceeded, Row, SpendSlice, TenantUpdate,
    Usage,
};

use crate::values;

#[test]
fn budget_keys_survive_their_encoding() {
    let limits = KeyLimits { cost_microusd: 1, tokens: 2, period_ms: 3 };
    let spent = Usage { tokens_in: 4, tokens_out: 5, cost_microusd: 6 };
    let slices = vec![SpendSlice { until: Timestamp(7), spent, raised: Usage { tokens_in: 8, ..spent } }];
    let row = KeySpendRow { slices, limits, limited_at: Timestamp(9), review_at: Timestamp(10) };
    let (key, row) = (Key::KeySpend("t".into(), "k".into()), Row::KeySpend(Box::new(row)));
    assert_eq!(record::decode_row(&key, &record::encode_row(&row)).unwrap(), row);

    let reset = Command::Tenant { tenant: "t".into(), update: TenantUpdate::ResetBudgetKey("k".into()) };
    assert_eq!(record::decode_command(&record::encode_command(&reset)).unwrap(), reset);

    let budget = KeyBudget { key: "k".into(), limits, on_exceeded: OnExceeded::Pause };
    let history = |count| History { budgets: vec![budget.clone(); count], ..values::history() };
    assert_eq!(record::decode_history(&record::encode_history(&history(1))).unwrap(), history(1));
    assert!(record::decode_history(&record::encode_history(&history(2))).is_err(), "a key comes twice");
}
