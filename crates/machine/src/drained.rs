//! The locations that an operator has drained. They get a shard only on command, or if no other one can take it.

use alloc::{borrow::ToOwned as _, string::String, vec::Vec};

use crate::{Key, Read, Row, Tables, ownership::tenures};

/// The drained locations, in order.
pub fn drained(tables: &impl Read) -> Vec<String> {
    tenures(tables).into_iter().next().map(|tenure| tenure.drained).unwrap_or_default()
}

/// `SetDrained`. A shard without a tenure has no standby, and so nothing to choose from.
pub(crate) fn set(tables: &mut impl Tables, location: &str, is_drained: bool) {
    let mut tenures = tenures(&*tables);
    let Some(latest) = tenures.first_mut() else { return };
    latest.drained.retain(|other| other != location);
    latest.drained.extend(is_drained.then(|| location.to_owned()));
    latest.drained.sort();
    tables.put(Key::Tenures, Row::Tenures(tenures));
}
