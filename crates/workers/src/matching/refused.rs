//! Counts the calls of models in parts whose save was refused. They were billed all the same.

use consensus::Group;
use ids::Seq;
use machine::{Command, EventData, Feature, Key, NodeKind, Read, Row, SavedResult};
use proto::api::{self, ModelUsage};

use super::Matching;
use crate::TaskId;

/// Number of events that are read at once.
const EVENTS_PER_PAGE: usize = 256;

/// A part that has called a model.
pub(super) struct BilledPart {
    /// Its position among the results of its task.
    number: usize,
    name: String,
    duration_ms: u64,
    usage: ModelUsage,
}

impl BilledPart {
    /// The parts of a save that have usage.
    pub(super) fn list(after: u32, results: &[api::SavedResult]) -> Vec<Self> {
        let billed = |(result, number): (&api::SavedResult, usize)| {
            let part = result.part.as_ref()?;
            let usage = part.usage.clone()?;
            Some(Self { number, name: result.name.clone(), duration_ms: part.duration_ms, usage })
        };
        results.iter().zip(after as usize..).filter_map(billed).collect()
    }

    /// Whether a saved result is this call. A name does not tell: the task's next worker runs the part again.
    fn matches(&self, saved: &SavedResult) -> bool {
        let tokens = saved.report().map(|report| (report.usage.tokens_in, report.usage.tokens_out));
        saved.name == self.name
            && tokens == Some((self.usage.input_tokens, self.usage.output_tokens))
            && saved.part.as_ref().is_some_and(|part| part.duration_ms == self.duration_ms)
    }

    /// The key under which it counts once. Every leader must derive the same, so this is FNV-1a.
    fn request_key(&self, id: TaskId) -> u64 {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        format!("{id}/{}", self.number).bytes().fold(0xcbf2_9ce4_8422_2325, mix)
    }
}

impl Matching {
    /// Counts the parts of a refused save, apart from those that an earlier request has saved. The caller has checked
    /// the tenant. Returns `None` if the save must be repeated.
    pub(super) async fn count_refused(
        &self,
        group: &Group,
        id: TaskId,
        mut parts: Vec<BilledPart>,
    ) -> Option<()> {
        if parts.is_empty() {
            return Some(());
        }
        {
            let view = group.latest();
            if view.shard().has(Feature::Ledger) && was_dispatched(&view, id) {
                // A session may have any number of events.
                offload::blocking(|| remove_saved(&view, id, &mut parts));
            } else {
                parts.clear();
            }
            view.check().ok()?;
        }
        let TaskId { session, step, .. } = id;
        for part in parts {
            let calls = self.report(&part.usage, part.duration_ms).calls;
            let command = Command::CountStopped { session, step, calls };
            group.propose_here(command.once(session, part.request_key(id), 0)).await.ok()?;
        }
        Some(())
    }
}

/// Whether the step is a task that has reached this dispatch.
fn was_dispatched(view: &impl Read, id: TaskId) -> bool {
    let definition = view.session(id.session).and_then(|session| view.definition(session.definition));
    let node = definition.as_ref().and_then(|definition| definition.nodes.get(usize::from(id.step.node)));
    node.is_some_and(|node| matches!(node.kind, NodeKind::Task { .. }))
        && view.step(id.session, id.step).is_some_and(|row| (1..=row.dispatch.0).contains(&id.dispatch.0))
}

/// Removes the parts that the step has saved. Its journal is not enough, because a renewal begins a new one.
fn remove_saved(view: &impl Read, id: TaskId, parts: &mut Vec<BilledPart>) {
    let (mut from, end) = (Seq(0), Key::Event(id.session, Seq(u64::MAX)));
    while !parts.is_empty() {
        let page = view.scan(&Key::Event(id.session, from), &end, EVENTS_PER_PAGE);
        for (_, row) in &page {
            if let Row::Event(event, _) = row
                && event.step == Some(id.step)
                && let EventData::ResultSaved { saved, .. } = &event.data
            {
                parts.retain(|part| !part.matches(saved));
            }
        }
        let Some((Key::Event(_, last), _)) = page.last() else { return };
        from = Seq(last.0 + 1);
    }
}

#[cfg(test)]
mod tests {
    use ids::Dispatch;
    use proto::api::saved_result::Result as Saved;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{
        Hello, ToWorker,
        fixture::{Fixture, TIMEOUT},
    };

    /// A save of parts with these numbers of input tokens.
    fn save(after: u32, tokens: &[u64]) -> api::Save {
        let result = |&input_tokens: &u64| api::SavedResult {
            name: format!("part {input_tokens}"),
            result: Some(Saved::OutputJson("1".into())),
            part: Some(api::Part {
                usage: Some(ModelUsage { input_tokens, ..ModelUsage::default() }),
                ..api::Part::default()
            }),
            ..api::SavedResult::default()
        };
        api::Save {
            task: String::new(),
            after,
            results: tokens.iter().map(result).collect(),
            ..api::Save::default()
        }
    }

    fn hello(tenant: &str) -> Hello {
        let (instance, queues) = ("instance".to_owned(), vec!["other".to_owned()]);
        Hello {
            tenant: tenant.into(),
            name: "w".into(),
            instance,
            queues,
            capacity: 1,
            tasks: Vec::new(),
            version: None,
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_calls_of_a_refused_save_count_once() {
        let fixture = Fixture::start().await;
        let (group, matching) = (fixture.group(), &fixture.workers.matching);
        group.propose(Command::Finalize { machine_version: machine::MACHINE_VERSION }).await.unwrap();
        let id = TaskId::from(fixture.start_task(1).await);
        let (engine, _starts) = mpsc::unbounded_channel();
        matching.start_leading(group.shard(), engine);
        let send = async |id: TaskId, tenant: &str, save: api::Save| {
            let saved = Box::pin(matching.save(id, tenant, save)).await.unwrap();
            let tokens = group.latest().session(id.session).unwrap().total_usage().models.tokens_in;
            (saved.refused.map(|refused| refused.code).unwrap_or_default(), tokens)
        };
        assert_eq!(send(id, "test", save(0, &[1])).await, (String::new(), 1));

        let mut without_result = save(1, &[2]);
        without_result.results[0].result = None;
        assert_eq!(send(id, "test", without_result).await, ("malformed_result".into(), 3));

        group.propose(Command::Cancel { session: id.session, reason: String::new() }).await.unwrap();
        let revoked = |tokens: u64| ("revoked".to_owned(), tokens);
        assert_eq!(send(id, "test", save(0, &[1])).await, revoked(3), "it was saved");
        for _ in 0..2 {
            assert_eq!(send(id, "test", save(0, &[1, 2, 4, 8])).await, revoked(15));
        }
        assert_eq!(send(id, "other", save(4, &[16])).await, revoked(15));
        let never_given = TaskId { dispatch: Dispatch(9), ..id };
        assert_eq!(send(never_given, "test", save(4, &[16])).await, revoked(15));
        fixture.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_calls_of_a_worker_that_no_longer_has_its_task_count_once() {
        let fixture = Fixture::start().await;
        let group = fixture.group();
        group.propose(Command::Finalize { machine_version: machine::MACHINE_VERSION }).await.unwrap();
        let id = TaskId::from(fixture.start_task(1).await);
        let (engine, _starts) = mpsc::unbounded_channel();
        fixture.workers.matching.start_leading(group.shard(), engine);
        group.propose(Command::Cancel { session: id.session, reason: String::new() }).await.unwrap();
        let mut without_result = save(1 << 31, &[2]);
        without_result.results[0].result = None;

        for (tenant, expected) in [("other", 0), ("test", 3), ("test", 3)] {
            let (connection, mut messages) = fixture.workers.pool().connect(hello(tenant)).unwrap();
            for save in [save(0, &[1]), without_result.clone()] {
                connection.save(id, save, None);
                let answer = tokio::time::timeout(TIMEOUT, messages.recv()).await.unwrap();
                assert!(matches!(answer, Some(ToWorker::Saved(saved)) if saved.refused.is_some()));
            }
            assert_eq!(group.latest().session(id.session).unwrap().total_usage().models.tokens_in, expected);
        }
        fixture.stop().await;
    }
}
