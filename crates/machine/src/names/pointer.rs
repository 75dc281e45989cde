//! The directory: which region each name points to.

use ids::{RegionId, Timestamp};

use crate::{Key, NameKind, Read, Refusal, Row, Tables};

/// Where a name lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pointer {
    /// The region.
    pub region: RegionId,
    /// The time in its latest claim, by the clock of the name's shard there.
    pub since: Timestamp,
}

/// The pointer of the name with this id.
pub fn read_pointer(tables: &impl Read, id: u128) -> Option<Pointer> {
    match tables.get(&Key::Pointer(id)) {
        Some(Row::Pointer(pointer)) => Some(pointer),
        _ => None,
    }
}

/// The stamp with which the directory was last recorded as complete for a kind of names.
pub fn directory_stamp(tables: &impl Read, kind: NameKind) -> Option<u128> {
    match tables.get(&Key::Directory(kind)) {
        Some(Row::Directory(stamp)) => Some(*stamp),
        _ => None,
    }
}

pub(super) fn claim(tables: &mut impl Tables, id: u128, pointer: Pointer) -> Result<(), Refusal> {
    let first = read_pointer(&*tables, id).unwrap_or(pointer);
    if first.region != pointer.region {
        return Err(Refusal::ClaimedBy(first.region));
    }
    tables.put(Key::Pointer(id), Row::Pointer(Pointer { since: first.since.max(pointer.since), ..pointer }));
    Ok(())
}

pub(super) fn release(tables: &mut impl Tables, id: u128, region: RegionId, at: Timestamp) {
    if read_pointer(&*tables, id).is_some_and(|pointer| pointer.region == region && pointer.since <= at) {
        tables.delete(&Key::Pointer(id));
    }
}

pub(super) fn adopt(tables: &mut impl Tables, id: u128, region: RegionId, is_held: bool) {
    if read_pointer(&*tables, id).is_none_or(|pointer| is_held && pointer.region != region) {
        tables.put(Key::Pointer(id), Row::Pointer(Pointer { region, since: Timestamp(0) }));
    }
}
