//! Reads the rows of a shard from a replica on another node.
//!
//! Reads block, as they do for a disk. That way all code above reads every shard alike, and a shard that cannot be
//! reached is an error of the reader and not a shorter answer.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use ids::{NodeId, SessionId};
use machine::{Key, Read, Row};
use proto::peer::{EncodedRow, ReadRows, RowsRead, read_rows, request, response};
use storage::RemoteRows;

use super::{REQUEST_TIMEOUT, Remote};

/// Size in bytes at which a response ends.
const PAGE_BYTES: u64 = 2 << 20;
/// Maximum number of keys in a request.
const KEYS_MAX: usize = 1_024;
/// After so many single reads of a session's details, a view also fetches the rows that follow.
const READ_AHEAD_AFTER: u32 = 3;
const READ_AHEAD_ROWS: usize = 256;
const READ_AHEAD_BYTES: u64 = 256 << 10;
/// Size in bytes at which the fetched rows are forgotten.
const CACHE_BYTES: usize = 8 << 20;

/// Which rows are read as of one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consistency {
    None,
    Session(SessionId),
    Shard,
}

/// Rows that were fetched before they were asked for, or may be asked for again.
#[derive(Default)]
struct Cache {
    rows: BTreeMap<Key, Option<Row>>,
    /// The ranges of which it has all rows.
    complete: Vec<Range<Key>>,
    bytes: usize,
}

impl Cache {
    fn get(&self, key: &Key) -> Option<Option<Row>> {
        let is_absent = || self.complete.iter().rev().any(|range| range.contains(key));
        self.rows.get(key).cloned().or_else(|| is_absent().then_some(None))
    }

    fn extend(&mut self, page: &Page) {
        self.bytes += page.bytes;
        self.rows.extend(page.rows.iter().cloned());
    }

    fn make_room(&mut self) {
        if self.bytes > CACHE_BYTES {
            *self = Self::default();
        }
    }
}

/// A decoded response.
struct Page {
    rows: Vec<(Key, Option<Row>)>,
    bytes: usize,
    is_truncated: bool,
}

impl Page {
    fn decode(read: RowsRead) -> Option<Self> {
        let bytes = read.rows.iter().map(|row| row.key.len() + row.value.len()).sum();
        let decode = |EncodedRow { key, value }| {
            let key = storage::decode_key(&key)?;
            let row = if value.is_empty() { None } else { Some(record::decode_row(&key, &value).ok()?) };
            Some((key, row))
        };
        let rows = read.rows.into_iter().map(decode).collect::<Option<_>>()?;
        Some(Self { rows, bytes, is_truncated: read.truncated })
    }
}

fn encode(key: &Key) -> Bytes {
    storage::encode_key(key).into()
}

fn range_request(from: &Key, to: &Key, rows_max: usize, bytes_max: u64) -> ReadRows {
    let range = read_rows::Range { from: encode(from), to: encode(to), rows_max: rows_max as u64 };
    ReadRows { range: Some(range), bytes_max, ..ReadRows::default() }
}

pub(super) struct RemoteReader {
    remote: Arc<Remote>,
    consistency: Consistency,
    /// The node that holds the view, and its id there. The first read opens it.
    view: Cell<Option<(NodeId, u64)>>,
    cache: RefCell<Cache>,
    single_reads: Cell<u32>,
    has_failed: Cell<bool>,
}

impl RemoteReader {
    pub(super) fn new(remote: Arc<Remote>, consistency: Consistency) -> Self {
        Self {
            remote,
            consistency,
            view: Cell::new(None),
            cache: RefCell::default(),
            single_reads: Cell::new(0),
            has_failed: Cell::new(false),
        }
    }

    /// Sends a request, and blocks until its response is there. After a failure, it sends no more.
    fn fetch(&self, mut read: ReadRows) -> Option<Page> {
        if self.has_failed.get() {
            return None;
        }
        let (remote, open) = (Arc::clone(&self.remote), self.view.get());
        read.next = remote.floor();
        (read.view, read.opens) = match (open, self.consistency) {
            (Some((_, id)), _) => (id, false),
            (None, Consistency::None) => (0, false),
            (None, Consistency::Session(_) | Consistency::Shard) => (rand::random_range(1..u64::MAX), true),
        };
        if let Consistency::Session(session) = self.consistency {
            read.session = session.to_string();
        }
        let (id, body, (sender, receiver)) =
            (read.view, request::Body::ReadRows(read), mpsc::sync_channel(1));
        // On the threads of Raft, which go on however many others are waiting here.
        self.remote.links.runtime().spawn(async move {
            let response = match open {
                Some((node, _)) => {
                    let response = remote.links.forward(node, remote.shard, body, REQUEST_TIMEOUT).await;
                    response.ok().map(|response| (node, response))
                }
                None => remote.ask_any(&body, (REQUEST_TIMEOUT, REQUEST_TIMEOUT + REQUEST_TIMEOUT / 2)).await,
            };
            // The receiver waits for as long as the sender exists.
            let _ = sender.send(response);
        });
        let page = match offload::blocking(|| receiver.recv()) {
            Ok(Some((node, response::Body::Rows(read)))) => {
                self.view.set((id != 0).then_some((node, id)));
                // With a replica here, reads would otherwise stay ahead of it for as long as they continue.
                if !*self.remote.is_hosted.borrow() {
                    self.remote.record_position(read.position.as_ref());
                }
                Page::decode(read)
            }
            _ => None,
        };
        self.has_failed.set(page.is_none());
        page
    }

    fn fetch_keys(&self, keys: &[&Key]) -> Option<Page> {
        let keys = keys.iter().copied().map(encode).collect();
        self.fetch(ReadRows { keys, bytes_max: PAGE_BYTES, ..ReadRows::default() })
    }

    /// Fetches the rows from a key on, if the view seems to be going through the details of a session.
    fn read_ahead(&self, key: &Key) -> Option<()> {
        let table = Key::details(key.detail_of()?).into_iter().find(|table| table.contains(key))?;
        if self.single_reads.replace(self.single_reads.get().saturating_add(1)) < READ_AHEAD_AFTER {
            return None;
        }
        let page = self.fetch(range_request(key, &table.end, READ_AHEAD_ROWS, READ_AHEAD_BYTES))?;
        let is_whole = !page.is_truncated && page.rows.len() < READ_AHEAD_ROWS;
        let end = if is_whole { table.end } else { page.rows.last()?.0.clone() };
        let mut cache = self.cache.borrow_mut();
        cache.make_room();
        cache.extend(&page);
        cache.complete.push(key.clone()..end);
        Some(())
    }

    /// The row of a key, if this node has it in memory.
    fn get_known(&self, key: &Key) -> Option<Option<Row>> {
        let summarized = match key {
            _ if self.consistency != Consistency::None => None,
            Key::Shard => self.remote.row().map(|row| Some(Row::Shard(Box::new(row)))),
            _ => self.remote.summary.read().get(key),
        };
        summarized.or_else(|| self.cache.borrow().get(key))
    }
}

impl Read for RemoteReader {
    fn get(&self, key: &Key) -> Option<Row> {
        if let Some(known) = self.get_known(key) {
            return known;
        }
        let is_view = self.consistency != Consistency::None;
        if let Some(known) =
            is_view.then(|| self.read_ahead(key)).flatten().and_then(|()| self.get_known(key))
        {
            return known;
        }
        let mut page = self.fetch_keys(&[key])?;
        if is_view && !matches!(key, Key::Chunk(_)) {
            let mut cache = self.cache.borrow_mut();
            cache.make_room();
            cache.extend(&page);
        }
        page.rows.pop()?.1
    }

    fn scan(&self, from: &Key, to: &Key, limit: usize) -> Vec<(Key, Row)> {
        if from >= to || limit == 0 {
            return Vec::new();
        }
        let is_latest = self.consistency == Consistency::None;
        if let Some(rows) = is_latest.then(|| self.remote.summary.read().scan(from, to, limit)).flatten() {
            return rows;
        }
        let mut rows: Vec<(Key, Row)> = Vec::new();
        loop {
            // A key has no successor, so each further page begins with the last row again.
            let last = rows.last().map(|(key, _)| key.clone());
            let wanted = (limit - rows.len()).saturating_add(usize::from(last.is_some()));
            let Some(page) = self.fetch(range_request(last.as_ref().unwrap_or(from), to, wanted, PAGE_BYTES))
            else {
                return rows;
            };
            let new = page.rows.into_iter().filter(|(key, _)| Some(key) != last.as_ref());
            rows.extend(new.filter_map(|(key, row)| Some((key, row?))));
            if !page.is_truncated || rows.len() >= limit {
                rows.truncate(limit);
                return rows;
            }
        }
    }
}

impl RemoteRows for RemoteReader {
    fn check(&self) -> Result<(), storage::Error> {
        if self.has_failed.get() {
            Err(storage::Error::Unreachable { shard: self.remote.shard })
        } else {
            Ok(())
        }
    }

    fn prefetch(&self, keys: &[Key]) {
        self.cache.borrow_mut().make_room();
        let missing: Vec<&Key> = keys.iter().filter(|key| self.get_known(key).is_none()).collect();
        let mut rest = &missing[..];
        while !rest.is_empty() && self.cache.borrow().bytes <= CACHE_BYTES {
            let Some(page) = self.fetch_keys(&rest[..rest.len().min(KEYS_MAX)]) else { return };
            rest = rest.get(page.rows.len().max(1)..).unwrap_or_default();
            self.cache.borrow_mut().extend(&page);
        }
    }
}

impl Drop for RemoteReader {
    fn drop(&mut self) {
        let Some((node, id)) = self.view.get() else { return };
        let remote = Arc::clone(&self.remote);
        self.remote.links.runtime().spawn(async move {
            // If this is lost, the view expires.
            let _ =
                remote.links.forward(node, remote.shard, request::Body::CloseView(id), REQUEST_TIMEOUT).await;
        });
    }
}
