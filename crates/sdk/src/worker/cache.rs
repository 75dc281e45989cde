//! The saved results of recent tasks. A task that comes back to this worker brings only those that are new.

use std::{collections::BTreeMap, future::pending, sync::Arc};

use hashbrown::HashMap;
use parking_lot::Mutex;
use prost::Message as _;
use proto::api::{Fetch, Journal, Outcome, Part, Save, SavedResult, Task, TaskFailure, outcome};
use tokio::sync::{mpsc, oneshot};

use super::HandlerMessage;

/// Maximum memory for the results of all tasks. Those that were used longest ago give way.
const BYTES_MAX: usize = 256 << 20;
/// What a result takes in memory beside its texts, roughly.
const RESULT_BYTES: usize = 128;

/// The first results of a task.
#[derive(Debug, Default)]
struct Entry {
    /// Id of the latest assignment, which alone may add to them.
    task: String,
    results: Vec<SavedResult>,
    mark: String,
    bytes: usize,
    used_at: u64,
}

impl Entry {
    fn extend(&mut self, results: Vec<SavedResult>) {
        self.bytes += results.iter().map(|result| RESULT_BYTES + result.encoded_len()).sum::<usize>();
        self.results.extend(results);
    }
}

/// Saved results by the keys of their journals.
#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: HashMap<String, Entry>,
    /// The keys by the ids of their tasks, and by when they were used.
    by_task: HashMap<String, String>,
    by_use: BTreeMap<u64, String>,
    uses: u64,
    bytes: usize,
}

impl Cache {
    fn take(&mut self, key: &str) -> Entry {
        let Some(entry) = self.entries.remove(key) else { return Entry::default() };
        self.by_task.remove(&entry.task);
        self.by_use.remove(&entry.used_at);
        self.bytes -= entry.bytes;
        entry
    }

    fn put(&mut self, key: String, mut entry: Entry) {
        self.take(&key);
        if entry.bytes > BYTES_MAX {
            return;
        }
        while self.bytes + entry.bytes > BYTES_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.take(&oldest);
        }
        self.uses += 1;
        (entry.used_at, self.bytes) = (self.uses, self.bytes + entry.bytes);
        self.by_task.insert(entry.task.clone(), key.clone());
        self.by_use.insert(entry.used_at, key.clone());
        self.entries.insert(key, entry);
    }

    /// Adds results that the cluster has saved, if those before them are here.
    pub(super) fn append(&mut self, save: Save, journal: Journal) {
        let mut entry = self.take(&journal.key);
        if save.after == 0 {
            entry = Entry { task: save.task, ..Entry::default() };
        } else if entry.task != save.task || entry.results.len() != save.after as usize {
            return;
        }
        // Of a description, a replay needs only the kind.
        let kind = |part: Part| {
            let kind = if part.kind.is_empty() && part.usage.is_some() { "model".into() } else { part.kind };
            Part { kind, ..Part::default() }
        };
        let brief = |saved: SavedResult| SavedResult { part: saved.part.map(kind), ..saved };
        entry.extend(save.results.into_iter().map(brief).collect());
        entry.mark = journal.mark;
        self.put(journal.key, entry);
    }

    /// Forgets the results of a task that will not come back with them.
    pub(super) fn finish(&mut self, outcome: &Outcome) {
        if matches!(outcome.result, Some(outcome::Result::OutputJson(_) | outcome::Result::RenewJson(_)))
            && let Some(key) = self.by_task.remove(&outcome.task)
        {
            self.take(&key);
        }
    }
}

/// Gives a task all its saved results, and then passes it back to the connection.
pub(super) async fn load(
    mut task: Box<Task>,
    journal: Journal,
    cache: Arc<Mutex<Cache>>,
    sender: mpsc::Sender<HandlerMessage>,
) {
    let mut entry = cache.lock().take(&journal.key);
    let message = match catch_up(&mut entry, &mut task, &journal, &sender).await {
        Ok(()) => {
            entry.task.clone_from(&task.id);
            task.saved = match entry.bytes > BYTES_MAX {
                true => std::mem::take(&mut entry.results),
                false => entry.results.clone(),
            };
            cache.lock().put(journal.key, entry);
            HandlerMessage::Loaded(task)
        }
        Err(refused) => HandlerMessage::Outcome(Outcome {
            task: task.id,
            result: Some(outcome::Result::Failure(refused)),
        }),
    };
    // Fails only if the worker has ended.
    let _ = sender.send(message).await;
}

/// Fetches pages, from the newest results back to the mark that the entry has, or else to the first result.
async fn catch_up(
    entry: &mut Entry,
    task: &mut Task,
    journal: &Journal,
    sender: &mpsc::Sender<HandlerMessage>,
) -> Result<(), TaskFailure> {
    if entry.mark == journal.mark {
        return Ok(());
    }
    let mut pages = vec![std::mem::take(&mut task.saved)];
    let (mut count, mut mark) = (journal.earlier, journal.earlier_mark.clone());
    while count > 0 && mark != entry.mark {
        // With as many results or more, but another mark, the entry is of another history.
        let known = u32::try_from(entry.results.len()).ok().filter(|known| *known < count).unwrap_or(0);
        let (fetch, (reply, fetched)) =
            (Fetch { task: task.id.clone(), count, mark, known }, oneshot::channel());
        // If this fails, so does the reply.
        let _ = sender.send(HandlerMessage::Fetch(fetch, reply)).await;
        // The task is no longer needed, and this future is about to be dropped.
        let Ok(fetched) = fetched.await else { return pending().await };
        if let Some(refused) = fetched.refused {
            return Err(refused);
        }
        let page = fetched.journal.unwrap_or_default();
        (count, mark) = (page.earlier, page.earlier_mark);
        pages.push(fetched.results);
    }
    if count == 0 {
        *entry = Entry::default();
    }
    pages.into_iter().rev().for_each(|page| entry.extend(page));
    entry.mark.clone_from(&journal.mark);
    Ok(())
}

#[cfg(test)]
mod tests {
    use proto::api::Fetched;

    use super::*;

    /// A page of a history in which each result is a letter, and a mark is all letters so far.
    fn position(history: &str, earlier: usize, count: usize) -> (Vec<SavedResult>, Journal) {
        let result = |name: char| SavedResult { name: name.into(), ..SavedResult::default() };
        let journal = Journal {
            key: "key".into(),
            mark: history[..count].into(),
            earlier: earlier.try_into().unwrap(),
            earlier_mark: history[..earlier].into(),
        };
        (history[earlier..count].chars().map(result).collect(), journal)
    }

    /// Loads a task from a node with pages of two results. Returns how many results were fetched.
    async fn fetched_for(cache: &Arc<Mutex<Cache>>, history: &str) -> usize {
        let (saved, journal) = position(history, history.len() - 1, history.len());
        let (sender, mut messages) = mpsc::channel(1);
        let task = Box::new(Task { id: history.into(), saved, ..Task::default() });
        tokio::spawn(load(task, journal, Arc::clone(cache), sender));
        let mut sent = 0;
        loop {
            match messages.recv().await.unwrap() {
                HandlerMessage::Fetch(Fetch { count, known, .. }, reply) => {
                    let earlier = count.saturating_sub(2).max(known);
                    let (results, journal) = position(history, earlier as usize, count as usize);
                    sent += results.len();
                    reply.send(Fetched { results, journal: Some(journal), ..Fetched::default() }).unwrap();
                }
                HandlerMessage::Loaded(task) => {
                    assert_eq!(task.saved.iter().map(|result| &*result.name).collect::<String>(), history);
                    return sent;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn only_what_the_worker_lacks_is_fetched() {
        let cache = Arc::<Mutex<Cache>>::default();
        assert_eq!(fetched_for(&cache, "abcd").await, 3);
        assert_eq!(fetched_for(&cache, "abcd").await, 0, "another attempt");
        let (results, journal) = position("abcde", 4, 5);
        cache.lock().append(Save { task: "abcd".into(), after: 4, results, ..Save::default() }, journal);
        assert_eq!(fetched_for(&cache, "abcdef").await, 0, "its own result, and the end of a wait");
        assert_eq!(fetched_for(&cache, "abcdefghij").await, 3, "another worker went on");
        assert_eq!(fetched_for(&cache, "abcdefghiXYZ").await, 11, "a takeover lost a result");
        assert_eq!(fetched_for(&cache, "xy").await, 1, "a renewal");
        cache
            .lock()
            .finish(&Outcome { task: "xy".into(), result: Some(outcome::Result::OutputJson("1".into())) });
        assert_eq!(cache.lock().bytes, 0);
    }
}
