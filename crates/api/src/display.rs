//! Amounts of money and durations, as people read them.

/// Millionths of a US dollar as an exact decimal number of dollars.
#[must_use]
pub fn decimal_dollars(microusd: u64) -> String {
    format!("{}.{:06}", microusd / 1_000_000, microusd % 1_000_000)
}

/// Millionths of a US dollar as an exact amount with its currency.
#[must_use]
pub fn dollars(microusd: u64) -> String {
    format!("${}", decimal_dollars(microusd))
}

/// Milliseconds in a unit that suits their number.
#[must_use]
pub fn duration(ms: f64) -> String {
    if ms < 1_000.0 {
        format!("{ms:.1} ms")
    } else if ms < 120_000.0 {
        format!("{:.1} s", ms / 1_000.0)
    } else if ms < 7_200_000.0 {
        format!("{:.1} min", ms / 60_000.0)
    } else if ms < 172_800_000.0 {
        format!("{:.1} h", ms / 3_600_000.0)
    } else {
        format!("{:.1} d", ms / 86_400_000.0)
    }
}
