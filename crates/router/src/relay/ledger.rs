//! The tasks of a worker that serves several regions: the bookkeeping, without the network.

use std::collections::{HashMap, VecDeque};

use edge::inbox::Memory;
use ids::RegionId;
use proto::api::{Outcome, Task, from_worker::Message};

/// The tasks that nodes have given to one worker, until their outcomes are recorded.
pub(super) struct Ledger {
    /// How many tasks the worker runs at once.
    capacity: u32,
    tasks: HashMap<String, Held>,
    /// Tasks that wait for a slot, because two regions have filled the same one.
    waiting: VecDeque<Task>,
    running: u32,
    /// Number of tasks without an outcome, and of all tasks, by region.
    counts: HashMap<RegionId, (u32, u32)>,
}

struct Held {
    region: RegionId,
    phase: Phase,
    /// That of its latest message: a task or a page until it is passed on, a result until it is confirmed.
    memory: Memory,
}

enum Phase {
    Waiting,
    /// With its request to save or fetch results, until that is answered.
    Running(Option<Message>),
    Finished(Outcome),
}

impl Ledger {
    pub(super) fn new(capacity: u32) -> Self {
        Self { capacity, tasks: HashMap::new(), waiting: VecDeque::new(), running: 0, counts: HashMap::new() }
    }

    pub(super) fn set_capacity(&mut self, capacity: u32) {
        self.capacity = capacity.max(1);
    }

    fn insert(&mut self, id: String, region: RegionId, phase: Phase) {
        self.remove(&id);
        self.running += u32::from(matches!(phase, Phase::Running(_)));
        let (unfinished, all) = self.counts.entry(region).or_default();
        *unfinished += u32::from(!matches!(phase, Phase::Finished(_)));
        *all += 1;
        self.tasks.insert(id, Held { region, phase, memory: None });
    }

    /// Forgets a task. Returns whether the worker may know it.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        let Some(Held { region, phase, .. }) = self.tasks.remove(id) else { return true };
        self.running -= u32::from(matches!(phase, Phase::Running(_)));
        let (unfinished, all) = self.counts.entry(region).or_default();
        *unfinished -= u32::from(!matches!(phase, Phase::Finished(_)));
        *all -= 1;
        !matches!(phase, Phase::Waiting)
    }

    /// Adds a task that the worker had when it connected.
    pub(super) fn adopt(&mut self, id: String, region: RegionId) {
        self.insert(id, region, Phase::Running(None));
    }

    /// Adds a task that a region has sent. [`Self::next`] passes it on.
    pub(super) fn receive(&mut self, task: Task, region: RegionId) {
        self.insert(task.id.clone(), region, Phase::Waiting);
        self.waiting.push_back(task);
    }

    /// The next task for the worker, if it has a free slot.
    pub(super) fn next(&mut self) -> Option<Task> {
        while self.running < self.capacity {
            let task = self.waiting.pop_front()?;
            // One that is missing was revoked while it waited.
            if let Some(held) =
                self.tasks.get_mut(&task.id).filter(|held| matches!(held.phase, Phase::Waiting))
            {
                held.phase = Phase::Running(None);
                self.running += 1;
                return Some(task);
            }
        }
        None
    }

    /// Keeps an outcome until it is recorded, and returns the region of its task.
    pub(super) fn finish(&mut self, outcome: &Outcome) -> Option<RegionId> {
        let region = self.region(&outcome.task)?;
        self.insert(outcome.task.clone(), region, Phase::Finished(outcome.clone()));
        Some(region)
    }

    /// Keeps the request of a task until it is answered, or forgets it.
    pub(super) fn set_unanswered(&mut self, id: &str, request: Option<Message>) {
        if let Some(Held { phase: Phase::Running(unanswered), .. }) = self.tasks.get_mut(id) {
            *unanswered = request;
        }
    }

    /// Keeps the memory of a task's latest message. Returns that of the one before.
    pub(super) fn hold(&mut self, id: &str, memory: Memory) -> Memory {
        std::mem::replace(&mut self.tasks.get_mut(id)?.memory, memory)
    }

    pub(super) fn region(&self, id: &str) -> Option<RegionId> {
        self.tasks.get(id).map(|held| held.region)
    }

    pub(super) fn has_tasks(&self, region: RegionId) -> bool {
        self.counts.get(&region).is_some_and(|(_, all)| *all > 0)
    }

    /// For a new connection to a region: the ids of its tasks, and the messages that it may have missed.
    pub(super) fn resume(&self, region: RegionId) -> (Vec<String>, Vec<Message>) {
        let tasks = || self.tasks.iter().filter(|(_, held)| held.region == region);
        let unanswered = tasks().filter_map(|(_, held)| match &held.phase {
            Phase::Waiting => None,
            Phase::Running(request) => request.clone(),
            Phase::Finished(outcome) => Some(Message::Outcome(outcome.clone())),
        });
        (tasks().map(|(id, _)| id.clone()).collect(), unanswered.collect())
    }

    /// How many slots one of several regions may fill: all that the others leave, but at least an even share, so that a
    /// region with a backlog starves no other.
    pub(super) fn share(&self, region: RegionId, regions: u32) -> u32 {
        let others = self.counts.iter().filter(|(other, _)| **other != region);
        let taken: u32 = others.map(|(_, (unfinished, _))| unfinished).sum();
        self.capacity.saturating_sub(taken).max(self.capacity / regions.max(1)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EU: RegionId = RegionId(1);
    const US: RegionId = RegionId(2);

    fn receive(ledger: &mut Ledger, region: RegionId, ids: &[&str]) -> Vec<String> {
        ids.iter().for_each(|id| ledger.receive(Task { id: (*id).to_owned(), ..Task::default() }, region));
        std::iter::from_fn(|| ledger.next()).map(|task| task.id).collect()
    }

    #[test]
    fn a_worker_never_exceeds_its_capacity_and_regions_share_it() {
        let mut ledger = Ledger::new(4);
        assert_eq!(ledger.share(EU, 2), 4, "an idle region takes nothing away");
        assert_eq!(receive(&mut ledger, EU, &["a", "b", "c", "d"]).len(), 4);
        assert_eq!(ledger.share(US, 2), 2);
        assert!(receive(&mut ledger, US, &["x", "y"]).is_empty());
        assert_eq!(ledger.share(EU, 2), 2);

        assert!(!ledger.remove("x"), "the worker has never seen it");
        assert_eq!(ledger.finish(&Outcome { task: "a".into(), result: None }), Some(EU));
        assert_eq!(receive(&mut ledger, US, &[]), ["y"]);
    }

    #[test]
    fn a_new_owner_gets_what_the_last_one_has_not_confirmed() {
        let mut ledger = Ledger::new(4);
        ["saving", "done"].into_iter().for_each(|id| ledger.adopt(id.to_owned(), EU));
        ledger.adopt("other".to_owned(), US);
        ledger.set_unanswered("saving", Some(Message::Save(proto::api::Save::default())));
        ledger.finish(&Outcome { task: "done".into(), result: None });
        let sizes = |ledger: &Ledger| (ledger.resume(EU).0.len(), ledger.resume(EU).1.len());
        assert_eq!(sizes(&ledger), (2, 2));
        ledger.set_unanswered("saving", None);
        ledger.remove("done");
        assert_eq!(sizes(&ledger), (1, 0));
    }
}
