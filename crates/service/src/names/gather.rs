//! Completes a directory: collects from all regions the names that they have, before it grants any claim.
//!
//! That is needed when a world is finalized, when its directories change, and when one is restored from a backup. If
//! several regions have a name without holding it, it points to `home`, or else to the one with the lowest number.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use api::{ApiError, Result, error};
use futures_util::future::try_join_all;
use ids::{NamespaceId, RegionId, SessionId, ShardId, Timestamp};
use machine::{
    Command, Key, Name, NameKind, NameUpdate, Read, Row, TimerKind, conversation_lock, directory_stamp, hash,
    holds_name, limits,
};
use proto::peer::{
    NamesCursor,
    names_answer::{Body as Answer, Page, page::Entry},
    names_question::{Body as Question, List},
};
use tokio::task::block_in_place;

use super::{Names, directory::directory_of, needs_pointer, unreadable, wire};
use crate::errors;

/// How often the leader of shard 0 checks whether the directory is complete.
const INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a region could not be asked.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Number of rows after which a page ends.
const PAGE_ROWS: usize = 8_192;
/// Maximum number of names that one command gives markers.
const LISTED_MAX: usize = 256;

/// A name that a shard has.
struct Found {
    name: Name,
    is_held: bool,
    /// Until when it counts as used, although nothing in its shard may show that.
    used_at: Timestamp,
}

impl Names {
    /// Completes the directory whenever that is needed, while this node leads shard 0.
    pub(super) async fn keep_complete(&self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let leads =
                self.shards.group(ShardId(0)).is_ok_and(|group| group.is_leader() && group.is_owned());
            for kind in NameKind::ALL.into_iter().filter(|_| leads) {
                if self.are_placed()
                    && self.is_complete(kind) == Ok(false)
                    && let Err(error) = self.complete(kind).await
                {
                    tracing::debug!(%error, ?kind, "the directory of names is not complete yet");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    break;
                }
            }
        }
    }

    pub(super) fn is_complete(&self, kind: NameKind) -> Result<bool> {
        let (stamp, view) = (self.stamp()?, self.shards.group(ShardId(0))?.latest());
        let is_complete = directory_stamp(&view, kind) == Some(stamp);
        view.check().map(|()| is_complete).map_err(errors::storage)
    }

    /// Changes with the directories of the world, and with a restore of this region.
    fn stamp(&self) -> Result<u128> {
        let restores = self.shards.group(ShardId(0))?.latest().shard().restores;
        let keys: Vec<String> = self.layout()?.keys.iter().map(|region| region.0.to_string()).collect();
        Ok(hash(&[&restores.to_string(), &keys.join(",")]))
    }

    async fn complete(&self, kind: NameKind) -> Result<()> {
        let (stamp, layout) = (self.stamp()?, self.layout()?);
        // Any other region only records the stamp, so that it begins anew if it becomes a directory again.
        if layout.keys.contains(&self.region()) {
            let mut regions: Vec<RegionId> = layout.regions.keys().copied().collect();
            regions.sort_by_key(|region| *region != layout.home);
            for region in regions {
                self.adopt_all(region, kind).await?;
            }
        }
        if self.stamp()? == stamp {
            let complete = Command::Names(Box::new(NameUpdate::Complete { kind, stamp }));
            self.shards.propose(self.shards.group(ShardId(0))?, complete).await?;
        }
        Ok(())
    }

    async fn adopt_all(&self, region: RegionId, kind: NameKind) -> Result<()> {
        let mut cursor = None;
        loop {
            let list = Question::List(List { kind: kind as u32, cursor });
            let Some(Answer::Page(page)) = self.ask(region, list).await? else {
                return Err(unreadable("expected a page of names"));
            };
            let ids = page.entries.iter().map(|entry| Ok((wire::id(&entry.id)?, entry.is_held)));
            let ids = ids.collect::<Result<_>>()?;
            self.update_pointers(ids, |ids| NameUpdate::Adopt(region, ids)).await?;
            cursor = page.next;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// A page of this region's names of which `directory` keeps the pointers.
    pub(crate) async fn answer_list(&self, directory: RegionId, list: List) -> Result<Option<Answer>> {
        let (kind, layout) = (record::decode_name_kind(list.kind).map_err(unreadable)?, self.layout()?);
        let groups = self.shards.read_all().await?;
        if !self.are_placed() {
            let detail = "it still takes names without a claim: run `orchestra regions finalize`";
            return Err(ApiError::new(error::UNAVAILABLE, detail));
        }
        let NamesCursor { shard: first, key } = list.cursor.unwrap_or_default();
        let (mut from, mut found, mut room, mut next) =
            (storage::decode_key(&key), Vec::new(), PAGE_ROWS, None);
        for group in groups.into_iter().filter(|group| u32::from(group.shard().0) >= first) {
            let shard = group.shard();
            let rest = block_in_place(|| {
                let view = group.view();
                let rest = scan(&view, (shard, kind), from.take(), &mut room, &mut found);
                view.check().map(|()| rest).map_err(errors::storage)
            })?;
            if let Some(key) = rest {
                next = Some(NamesCursor { shard: shard.0.into(), key: storage::encode_key(&key).into() });
                break;
            }
        }
        // What a tenant has left outside its regions must not hide what it has within them.
        found.retain(|Found { name, is_held, .. }| {
            (*is_held || self.may_store(&name.tenant, self.region()))
                && directory_of(&layout.keys, name.id()) == directory
        });
        self.list(&found).await?;
        let entry = |found: &Found| Entry { id: wire::id_bytes(found.name.id()), is_held: found.is_held };
        Ok(Some(Answer::Page(Page { entries: found.iter().map(entry).collect(), next })))
    }

    /// Gives markers to the names that may have none.
    async fn list(&self, found: &[Found]) -> Result<()> {
        let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
        for Found { name, used_at, .. } in found.iter().filter(|found| !found.is_held) {
            by_shard
                .entry(self.shards.shard_of(name.shard_hash()))
                .or_default()
                .push((name.clone(), *used_at));
        }
        let mut proposals = Vec::new();
        for (shard, names) in &by_shard {
            for names in names.chunks(LISTED_MAX) {
                proposals
                    .push(self.update_here(self.shards.group(*shard)?, NameUpdate::List(names.to_vec())));
            }
        }
        try_join_all(proposals).await.map(drop)
    }
}

/// Adds the names of a shard, until `room` rows have been read. Returns the key of the first row that is left.
fn scan(
    view: &impl Read,
    (shard, kind): (ShardId, NameKind),
    from: Option<Key>,
    room: &mut usize,
    found: &mut Vec<Found>,
) -> Option<Key> {
    for Range { start, end } in ranges(kind) {
        let start = from.clone().filter(|from| *from > start).unwrap_or(start);
        if start >= end {
            continue;
        }
        let mut rows = view.scan(&start, &end, *room + 1);
        let rest = if rows.len() > *room { rows.pop() } else { None };
        *room -= rows.len();
        found.extend(rows.into_iter().filter_map(|row| name_of(view, shard, row)));
        if let Some((key, _)) = rest {
            return Some(key);
        }
    }
    None
}

/// The rows that show names of a kind, in key order.
fn ranges(kind: NameKind) -> Vec<Range<Key>> {
    let (text, session) = (String::new, SessionId::default());
    let marker = |kind| Key::Marker(Box::new(Name::new(kind, "", "")));
    match kind {
        NameKind::Lock => vec![
            Key::Queued(session)..Key::Lock(text(), text()),
            Key::Lock(text(), text())..Key::LockPlace(text(), text(), Timestamp(0), session),
            Key::Conversation(text(), text())..Key::Exchange(0, 0),
            marker(kind)..marker(NameKind::Namespace),
        ],
        NameKind::Namespace => vec![
            Key::NamespaceName(text(), text())..Key::Namespace(NamespaceId(0)),
            marker(kind)..marker(NameKind::StartKey),
        ],
        NameKind::StartKey => vec![
            Key::Idempotency(text(), text(), text())..Key::Timer(Timestamp(0), session, TimerKind::Deadline),
            marker(kind)..Key::MarkerReview(Timestamp(0), Box::new(Name::new(NameKind::Lock, "", ""))),
        ],
    }
}

fn name_of(view: &impl Read, shard: ShardId, row: (Key, Row)) -> Option<Found> {
    let listed =
        |kind, tenant, text, used_at| Found { name: Name { kind, tenant, text }, is_held: false, used_at };
    let none = Timestamp(0);
    Some(match row {
        (Key::Queued(id), Row::Queued(queued)) => {
            let aside = (queued.place == Some(machine::QueuedRow::ASIDE)).then_some(none);
            let (at, session) = (queued.timer.or(aside)?, view.session(id)?);
            listed(NameKind::Lock, session.tenant.clone(), session.admission.lock.as_ref()?.key.clone(), at)
        }
        (Key::Lock(tenant, key), _) => listed(NameKind::Lock, tenant, key, none),
        (Key::Conversation(tenant, name), _) => {
            listed(NameKind::Lock, tenant, conversation_lock(&name), none)
        }
        (Key::NamespaceName(tenant, name), _) => listed(NameKind::Namespace, tenant, name, none),
        (Key::Idempotency(tenant, lock, key), Row::Idempotency(row))
            if row.session.shard() == shard && needs_pointer(&key) =>
        {
            // The sweep cannot find a key whose scope is a lock, as it was before feature level 5.
            let kept = view.shard().now.plus_millis(limits::RETENTION_MS_DEFAULT);
            listed(NameKind::StartKey, tenant, key, if lock.is_empty() { none } else { kept })
        }
        (Key::Marker(name), _) if holds_name(view, &name) => {
            Found { name: *name, is_held: true, used_at: none }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use machine::{ConversationRow, LockRow, Marker, MemoryTables, Standing, Tables as _};

    use super::*;

    #[test]
    fn pages_of_any_size_have_every_name_that_a_shard_has_or_holds() {
        let mut tables = MemoryTables::default();
        tables.put(Key::Lock("t".into(), "held".into()), Row::Lock(Box::<LockRow>::default()));
        let conversation = Row::Conversation(Box::<ConversationRow>::default());
        tables.put(Key::Conversation("t".into(), "chat".into()), conversation);
        let markers = [
            (NameKind::Lock, "free", Standing::Held(0)),
            (NameKind::Lock, "restored", Standing::Held(1)),
            (NameKind::Lock, "retired", Standing::Retired(Timestamp(1))),
            (NameKind::Namespace, "notes", Standing::Held(0)),
        ];
        for (kind, text, standing) in markers {
            let marker = Marker { standing, used_at: Timestamp(0), review_at: Timestamp(0), version: 0 };
            tables.put(Key::Marker(Box::new(Name::new(kind, "t", text))), Row::Marker(Box::new(marker)));
        }
        for page in 1..8 {
            let (mut found, mut from) = (Vec::new(), None);
            loop {
                let mut room = page;
                from = scan(&tables, (ShardId(0), NameKind::Lock), from, &mut room, &mut found);
                if from.is_none() {
                    break;
                }
            }
            let found: Vec<_> = found.iter().map(|found| (found.name.text.as_str(), found.is_held)).collect();
            assert_eq!(found, [("held", false), ("#conversation/chat", false), ("free", true)], "{page}");
        }
    }
}
