//! What each region uses of the limits of tenants, as the witness has last recorded it. Since feature level 5.
//!
//! These rows lag behind the reports. A new leader of the witness relies on them only for regions that are silent.

use alloc::{string::String, vec::Vec};

use ids::{RegionId, Timestamp};

use crate::{Key, Month, Outcome, Read, Row, Tables};

/// Number of expired rows that each command removes.
const EXPIRED_PER_COMMAND: usize = 256;

/// The use of one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionUse {
    /// The month in which it counts, or else [`RegionUse::NO_MONTH`].
    pub month: Month,
    /// What the witness calls the resource.
    pub name: String,
    /// The regions that use any of it, in order.
    pub regions: Vec<(RegionId, u64)>,
}

impl RegionUse {
    /// The month of a resource that does not begin anew with each month.
    pub const NO_MONTH: Month = Month(0);

    /// Reads the use of a resource.
    pub fn read(tables: &impl Read, month: Month, name: String) -> Self {
        let regions = match tables.get(&Key::RegionUse(month, name.clone())) {
            Some(Row::RegionUse(regions)) => regions,
            _ => Vec::new(),
        };
        Self { month, name, regions }
    }
}

/// `RecordRegionUse`: replaces the use of some resources, and removes that of the months before the last.
pub(crate) fn record(tables: &mut impl Tables, now: Timestamp, uses: &[RegionUse]) -> Outcome {
    for RegionUse { month, name, regions } in uses {
        let key = Key::RegionUse(*month, name.clone());
        if regions.is_empty() {
            tables.delete(&key);
        } else {
            tables.put(key, Row::RegionUse(regions.clone()));
        }
    }
    let first = |month: u64| Key::RegionUse(Month(month.max(1)), String::new());
    let expired = first(1)..first(Month::containing(now).previous().0);
    tables.delete_ranges(core::slice::from_ref(&expired), EXPIRED_PER_COMMAND);
    Outcome::Done
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::MemoryTables;

    #[test]
    fn the_use_of_a_month_stays_until_the_month_after_the_next() {
        let of = |month, regions| RegionUse { month, name: "n".into(), regions };
        let all = [RegionUse::NO_MONTH, Month(5), Month(6)].map(|month| of(month, vec![(RegionId(1), 7)]));
        let mut tables = MemoryTables::default();
        let stored = |tables: &MemoryTables| {
            all.each_ref().map(|of| RegionUse::read(tables, of.month, of.name.clone()) == *of)
        };
        assert_eq!(record(&mut tables, Month(5).end(), &all), Outcome::Done);
        assert_eq!(stored(&tables), [true; 3]);
        assert_eq!(record(&mut tables, Month(6).end(), &[]), Outcome::Done);
        assert_eq!(stored(&tables), [true, false, true]);
        assert_eq!(record(&mut tables, Month(6).end(), &[of(Month(6), vec![])]), Outcome::Done);
        assert_eq!(tables.get(&Key::RegionUse(Month(6), "n".into())), None);
    }
}
