//! How what is free of a limit is divided among the regions.

/// What a region asks for, beyond what it uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bid {
    /// Less than this is of no help.
    pub(super) need: u64,
    pub(super) demand: u64,
    pub(super) is_active: bool,
}

/// Divides an amount: first each need that fits, then the demands evenly (max-min fairness), and then a spare for
/// active regions. Earlier bids win if there is not enough for all.
pub(super) fn divide(mut free: u64, bids: &[Bid]) -> Vec<u64> {
    let mut parts = vec![0; bids.len()];
    // A region whose need does not fit gets nothing, or two could each keep half of what one of them needs.
    let mut served = Vec::new();
    for (idx, bid) in bids.iter().enumerate() {
        if bid.is_active && bid.need <= free {
            parts[idx] = bid.need;
            free -= bid.need;
            served.push(idx);
        }
    }
    let mut hungry = served.clone();
    loop {
        hungry.retain(|idx| parts[*idx] < bids[*idx].demand);
        if hungry.is_empty() || free == 0 {
            break;
        }
        let even = (free / hungry.len() as u64).max(1);
        for &idx in &hungry {
            let more = even.min(bids[idx].demand - parts[idx]).min(free);
            parts[idx] += more;
            free -= more;
        }
    }
    // One part stays free, so that a region that becomes active need not wait for a recall.
    let spare = free.div_ceil(served.len() as u64 + 1);
    for idx in served {
        let more = spare.min(free);
        parts[idx] += more;
        free -= more;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_come_before_demands_and_those_before_spares() {
        let bid = |need, demand| Bid { need, demand, is_active: true };
        let idle = Bid { is_active: false, ..bid(0, 0) };
        assert_eq!(divide(1, &[bid(0, 0), bid(1, 9), bid(1, 9)]), [0, 1, 0]);
        assert_eq!(divide(100, &[bid(60, 60), bid(60, 60), bid(1, 500)]), [60, 0, 40]);
        assert_eq!(divide(10, &[bid(1, 2), bid(1, 50), bid(1, 50)]), [2, 4, 4]);
        assert_eq!(divide(10, &[idle, bid(1, 4), bid(0, 0)]), [0, 6, 2]);
        assert_eq!(divide(1, &[idle, bid(0, 0)]), [0, 1]);
        assert_eq!(divide(u64::MAX, &[bid(1, u64::MAX), idle]), [u64::MAX, 0]);
    }
}
