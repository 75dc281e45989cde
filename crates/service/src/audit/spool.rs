//! The entries of this node that are not chained yet. They outlast a crash, and need no other node.
//!
//! The file has a line `MAC JSON` for each version of an entry, of which the last counts. So an action that was begun
//! and never finished keeps the outcome `unknown`. A version with a count of 0 withdraws the entry.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use api::audit::AuditEntry;
use parking_lot::Mutex;

use super::Keys;

/// Name of the file, in the data directory.
pub(super) const FILE: &str = "audit-spool";
/// The file is written anew once it has twice the lines that it needs, and this many more.
const SPARE_LINES: usize = 1_024;

#[derive(Default)]
struct Entries {
    /// Actions under way, by id.
    begun: BTreeMap<String, AuditEntry>,
    /// Finished ones, oldest first.
    waiting: VecDeque<AuditEntry>,
    /// The number of entries that have left `waiting`.
    settled: usize,
    /// What the file lacks.
    unwritten: Vec<AuditEntry>,
}

impl Entries {
    fn count(&self) -> usize {
        self.begun.len() + self.waiting.len()
    }
}

pub(super) struct Spool {
    directory: PathBuf,
    keys: Arc<Keys>,
    entries: Mutex<Entries>,
    /// The file and the number of its lines; `None` if it has to be written anew. Locked before `entries`.
    file: Mutex<Option<(File, usize)>>,
}

impl Spool {
    /// Reads the spool in a directory, and takes over the files `former`. Also returns the number of lines that no key
    /// has written.
    pub(super) fn open(directory: &Path, former: &[PathBuf], keys: Arc<Keys>) -> io::Result<(Self, u64)> {
        let (mut found, mut rejected, own) = (BTreeMap::new(), 0, directory.join(FILE));
        for path in former.iter().chain([&own]).filter(|path| path.exists()) {
            let bytes = fs::read(path)?;
            // A crash may have torn the last line.
            for line in
                String::from_utf8_lossy(&bytes).split_inclusive('\n').filter(|line| line.ends_with('\n'))
            {
                match parse(&keys, line.trim_end()) {
                    Some(entry) => drop(found.insert(entry.id.clone(), entry)),
                    None => rejected += 1,
                }
            }
        }
        let mut waiting: Vec<AuditEntry> = found.into_values().filter(|entry| entry.count > 0).collect();
        waiting.sort_by_key(|entry| entry.at);
        let entries = Mutex::new(Entries { waiting: waiting.into(), ..Entries::default() });
        let spool = Self { directory: directory.to_owned(), keys, entries, file: Mutex::new(None) };
        // A node with a full disk has to start. If a file stays, its entries are recognized by their ids.
        if spool.persist().is_ok() {
            former.iter().for_each(|path| drop(fs::remove_file(path)));
        }
        Ok((spool, rejected))
    }

    /// The number of entries, finished or not.
    pub(super) fn count(&self) -> usize {
        self.entries.lock().count()
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.entries.lock().waiting.len()
    }

    pub(super) fn begin(&self, entry: &AuditEntry) {
        let mut entries = self.entries.lock();
        entries.begun.insert(entry.id.clone(), entry.clone());
        entries.unwritten.push(entry.clone());
    }

    /// Adds a finished entry, which may have been begun.
    pub(super) fn finish(&self, entry: AuditEntry) {
        let mut entries = self.entries.lock();
        entries.begun.remove(&entry.id);
        entries.unwritten.push(entry.clone());
        entries.waiting.push_back(entry);
    }

    /// Forgets an entry, if it was begun.
    pub(super) fn withdraw(&self, id: &str) {
        let mut entries = self.entries.lock();
        let begun = entries.begun.remove(id);
        entries.unwritten.extend(begun.map(|entry| AuditEntry { count: 0, ..entry }));
    }

    /// Up to `limit` waiting entries, beginning with the one that was the `from`th to finish, or else the oldest. Also
    /// returns the number of the first.
    pub(super) fn waiting(&self, from: usize, limit: usize) -> (usize, Vec<AuditEntry>) {
        let entries = self.entries.lock();
        let from = from.max(entries.settled);
        (from, entries.waiting.iter().skip(from - entries.settled).take(limit).cloned().collect())
    }

    /// The last `limit` waiting entries that pass a filter, oldest first.
    pub(super) fn latest(&self, limit: usize, passes: impl Fn(&AuditEntry) -> bool) -> Vec<AuditEntry> {
        let mut latest: Vec<AuditEntry> = self
            .entries
            .lock()
            .waiting
            .iter()
            .rev()
            .filter(|entry| passes(entry))
            .take(limit)
            .cloned()
            .collect();
        latest.reverse();
        latest
    }

    /// Drops the oldest entries for as long as they are chained.
    pub(super) fn settle(&self, is_chained: impl Fn(&AuditEntry) -> bool) {
        loop {
            let mut entries = self.entries.lock();
            if !entries.waiting.front().is_some_and(&is_chained) {
                return;
            }
            entries.waiting.pop_front();
            entries.settled += 1;
        }
    }

    /// Makes all changes so far durable. Blocks; callers that wait for each other share a sync.
    pub(super) fn persist(&self) -> io::Result<()> {
        let mut slot = self.file.lock();
        let mut entries = self.entries.lock();
        let (unwritten, count) = (std::mem::take(&mut entries.unwritten), entries.count());
        // The slot stays empty after an error, as the file may then end within a line.
        let open = slot.take().filter(|(_, lines)| count == 0 || *lines <= 2 * count + SPARE_LINES);
        let Some((mut file, mut lines)) = open else {
            let all: Vec<AuditEntry> =
                entries.waiting.iter().chain(entries.begun.values()).cloned().collect();
            drop(entries);
            *slot = Some((self.rewrite(&all)?, count));
            return Ok(());
        };
        drop(entries);
        if count == 0 && lines > 0 {
            file.set_len(0)?;
            lines = 0;
        } else if count > 0 && !unwritten.is_empty() {
            file.write_all(self.text(&unwritten).as_bytes())?;
            file.sync_data()?;
            lines += unwritten.len();
        }
        *slot = Some((file, lines));
        Ok(())
    }

    fn rewrite(&self, entries: &[AuditEntry]) -> io::Result<File> {
        let path = self.directory.join(FILE);
        let draft = path.with_extension("new");
        let mut file = File::options().create(true).append(true).open(&draft)?;
        file.set_len(0)?;
        file.write_all(self.text(entries).as_bytes())?;
        file.sync_all()?;
        fs::rename(draft, path)?;
        File::open(&self.directory)?.sync_all()?;
        Ok(file)
    }

    fn text(&self, entries: &[AuditEntry]) -> String {
        let line = |entry: &AuditEntry| {
            let json = serde_json::to_string(entry).unwrap_or_default();
            format!("{} {json}\n", self.keys.sign_line(&json))
        };
        entries.iter().map(line).collect()
    }
}

/// Whoever can write the file but has no key must not get an entry into the chain.
fn parse(keys: &Keys, line: &str) -> Option<AuditEntry> {
    let (mac, json) = line.split_once(' ')?;
    if keys.has_signed_line(json, mac.parse().ok()?) { serde_json::from_str(json).ok() } else { None }
}
