//! Values of the state that all regions of a world have in common.

use ids::{RegionId, Timestamp};
use machine::{
    Command, Key, QueueLimit, Row, TokenId,
    world::{Entry, Head, Item, Mirror, WorldKey, WorldRow, WorldUpdate},
};

fn entries() -> Vec<Entry> {
    let items = [
        (
            Item::Queue("t".into(), "q".into()),
            Some(Row::QueueLimit(QueueLimit { tasks: 2251, per_ms: 2252 })),
        ),
        (Item::Token(TokenId(2253)), None),
        (Item::Workflow("t".into(), "w".into()), None),
        (Item::Tenant("t".into()), None),
        (Item::Budget("t".into()), None),
    ];
    items.map(|(item, row)| Entry { revision: 2254, item, is_decided: row.is_some(), row }).into()
}

pub(crate) fn commands() -> Vec<Command> {
    let defined = crate::rows::rows().into_iter().find_map(|(_, _, row)| match row {
        Row::Definition(definition) => Some(WorldUpdate::Define(definition)),
        _ => None,
    });
    let updates = [
        WorldUpdate::Put { witness: 2255, seen: 2256, entries: entries(), joins: Some(RegionId(3)) },
        WorldUpdate::EndDeletion { tenant: "t".into(), since: Timestamp(2257) },
        WorldUpdate::Attach,
        WorldUpdate::Detach,
        WorldUpdate::Join(2258),
        WorldUpdate::Mirror { witness: 2259, after: 2260, until: 2261, entries: entries() },
        defined.unwrap(),
    ];
    updates.map(Command::from).into()
}

pub(crate) fn rows() -> [(Key, Row); 4] {
    let rows = [
        (WorldKey::Mirror, WorldRow::Mirror(Mirror { witness: 2262, revision: 2263, is_detached: true })),
        (WorldKey::Head, WorldRow::Head(Head { witness: 2264, revision: 2265, members: vec![RegionId(4)] })),
        (WorldKey::Entry(2254), WorldRow::Entry(entries().swap_remove(0))),
        (WorldKey::Revision("tenant/t".into()), WorldRow::Revision(2266)),
    ];
    rows.map(|(key, row)| (Key::World(key), row.into()))
}
