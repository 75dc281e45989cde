//! The directory of a name: the questions that reach it, and its answers.

use std::collections::BTreeMap;

use api::{ApiError, Result, error};
use futures_util::future::try_join_all;
use ids::{RegionId, ShardId, Timestamp};
use machine::{Command, Name, NameUpdate, Outcome, Pointer, Refusal, hash, read_pointer};
use proto::peer::{
    names_answer::Body as Answer,
    names_question::{Body as Question, Find, Release, release},
};

use super::{Names, unreadable, wire};
use crate::errors;

/// The directory of the name with this id: the region with the highest hash, so that the removal of one moves only its
/// own pointers (rendezvous hashing; Thaler and Ravishankar, 1998).
pub(super) fn directory_of(keys: &[RegionId], id: u128) -> RegionId {
    let id = format!("{id:032x}");
    keys.iter().copied().max_by_key(|region| hash(&[&region.0.to_string(), &id])).unwrap_or_default()
}

impl Names {
    /// Asks the directory where a name lives, after a claim with this time, if there is one.
    pub(super) async fn find(&self, name: &Name, claim: Option<Timestamp>) -> Result<Option<RegionId>> {
        let (id, layout) = (name.id(), self.layout()?);
        let find = Find {
            id: wire::id_bytes(id),
            kind: name.kind as u32,
            since: claim.map(|since| since.0),
            regions: layout.regions.keys().map(|region| region.0.into()).collect(),
        };
        match self.ask(directory_of(&layout.keys, id), Question::Find(find)).await? {
            Some(Answer::Region(number)) => self.known_region(number).map(Some),
            _ => Ok(None),
        }
    }

    /// Has the pointers removed of names that a region has retired at these times.
    pub(super) async fn release(&self, region: RegionId, ids: &[(u128, Timestamp)]) -> Result<()> {
        let (layout, mut by_directory) = (self.layout()?, BTreeMap::<RegionId, Vec<_>>::new());
        for (id, at) in ids {
            let pointer = release::Pointer { id: wire::id_bytes(*id), at: at.0 };
            by_directory.entry(directory_of(&layout.keys, *id)).or_default().push(pointer);
        }
        let releases = by_directory.into_iter().map(|(directory, pointers)| {
            self.ask(directory, Question::Release(Release { region: region.0.into(), pointers }))
        });
        try_join_all(releases).await.map(drop)
    }

    /// Says where a name lives. A claim makes a free one point to the region that asks.
    pub(crate) async fn answer_find(&self, from: RegionId, find: Find) -> Result<Option<Answer>> {
        let (id, layout) = (wire::id(&find.id)?, self.layout()?);
        self.check_complete(record::decode_name_kind(find.kind).map_err(unreadable)?)?;
        let group = self.shards.group(self.shards.shard_of(id))?;
        self.shards.read(group).await?;
        let mut found = {
            let view = group.latest();
            let pointer = read_pointer(&view, id);
            view.check().map_err(errors::storage)?;
            pointer.map(|pointer| pointer.region)
        };
        // If only one of the two lacks the region, that may have been added a moment ago.
        let removed = found.take_if(|region| {
            !layout.regions.contains_key(&*region) && !find.regions.contains(&u32::from(region.0))
        });
        let Some(since) = find.since.filter(|_| found.is_none_or(|region| region == from)) else {
            return Ok(found.map(|region| Answer::Region(region.0.into())));
        };
        if let Some(removed) = removed {
            self.update_here(group, NameUpdate::Release(removed, vec![(id, Timestamp(u64::MAX))])).await?;
        }
        let claim = NameUpdate::Claim { id, pointer: Pointer { region: from, since: Timestamp(since) } };
        match self.shards.propose_any(group, Command::Names(Box::new(claim))).await? {
            Outcome::Refused(Refusal::ClaimedBy(first)) => Ok(Some(Answer::Region(first.0.into()))),
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(Some(Answer::Region(from.0.into()))),
        }
    }

    /// Removes pointers.
    pub(crate) async fn answer_release(&self, release: Release) -> Result<Option<Answer>> {
        let region = wire::region(release.region)?;
        let ids = release.pointers.iter().map(|pointer| Ok((wire::id(&pointer.id)?, Timestamp(pointer.at))));
        let ids = ids.collect::<Result<_>>()?;
        self.update_pointers(ids, |ids| NameUpdate::Release(region, ids)).await.map(|()| None)
    }

    /// Updates pointers, each in its shard, and waits until another region has that.
    pub(super) async fn update_pointers<T>(
        &self,
        ids: Vec<(u128, T)>,
        update: impl Fn(Vec<(u128, T)>) -> NameUpdate,
    ) -> Result<()> {
        let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
        for (id, value) in ids {
            by_shard.entry(self.shards.shard_of(id)).or_default().push((id, value));
        }
        let mut proposals = Vec::new();
        for (shard, ids) in by_shard {
            proposals
                .push(self.shards.propose(self.shards.group(shard)?, Command::Names(Box::new(update(ids)))));
        }
        try_join_all(proposals).await.map(drop)
    }

    /// Refuses to answer while some region may have a name without a pointer.
    fn check_complete(&self, kind: machine::NameKind) -> Result<()> {
        if self.is_complete(kind)? {
            return Ok(());
        }
        let detail = "it is still collecting the names of all regions, each of which has to run and be finalized: see \
                      `orchestra regions status`";
        Err(ApiError::new(error::UNAVAILABLE, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_share_the_names_evenly_and_a_removed_one_moves_only_its_own() {
        let placed = |keys: &[u16]| {
            let keys: Vec<RegionId> = keys.iter().copied().map(RegionId).collect();
            (0..3_000).map(|id| directory_of(&keys, id).0).collect::<Vec<_>>()
        };
        let before = placed(&[1, 2, 3]);
        for number in 1..=3 {
            let count = before.iter().filter(|region| **region == number).count();
            assert!((850..1_150).contains(&count), "{number}: {count}");
        }
        assert!(before.iter().zip(placed(&[1, 2])).all(|(before, now)| *before == 3 || *before == now));
    }
}
