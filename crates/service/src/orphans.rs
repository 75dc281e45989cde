//! Saves what a cluster changed and its owner never received, before the cluster is replaced by a new copy.
//!
//! Each tenant gets a file in JSON Lines. Rows are read and written page by page, so their size does not matter.
//! An encrypted node seals the files, with a ring that is kept beside them.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use api::{
    ApiError, Result, error, history::ExportedSession, memory::Record, schedules::ScheduleInfo,
    sessions::Session,
};
use bytes::Bytes;
use consensus::Group;
use futures_util::{StreamExt as _, stream::BoxStream};
use ids::{NamespaceId, Seq, SessionId, ShardId, Timestamp};
use keyring::{Masters, Ring, stream};
use machine::{Key, Read as _, Row};
use serde::Serialize;
use storage::{View, orphans_file, sealed_orphans};
use tokio::{
    fs::File,
    io::{AsyncWriteExt as _, BufWriter},
};
use tokio_util::io::ReaderStream;

use crate::{errors, memory::convert, sessions::Sessions, shards::Shards};

/// Rows or events read at a time.
const PAGE_LEN: usize = 128;
/// Bytes of a plain file read at a time.
const READ_BYTES: usize = 256 << 10;
/// Sorts after the name of every tenant.
const LAST_TENANT: &str = "\u{10ffff}";

/// A line of a file.
#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Line {
    /// As `orchestra export` writes it. Its events follow these fields.
    Session {
        #[serde(flatten)]
        session: Box<Session>,
        export: Option<Box<ExportedSession>>,
    },
    Memory {
        namespace: String,
        #[serde(flatten)]
        record: Box<Record>,
    },
    Schedule {
        #[serde(flatten)]
        schedule: Box<ScheduleInfo>,
    },
}

/// What a row has to be saved as.
enum Orphan {
    Session(SessionId),
    Complete(Line),
}

/// Writes the sessions, records of memory and schedules that have changed in some shards since a time into an empty
/// directory, and syncs the files. Returns their number.
pub async fn save(
    shards: &Shards,
    sessions: &Sessions,
    since: &BTreeMap<ShardId, Timestamp>,
    directory: &Path,
) -> Result<u64> {
    let mut files = Files { directory: directory.to_owned(), ring: None, open: BTreeMap::new() };
    let (masters, now) = (shards.node().masters(), shards.node().clock().wall().0 / 1_000_000);
    let tenants = |key: fn(String) -> Key| (key(String::new()), key(LAST_TENANT.to_owned()));
    let namespace = |id| Key::Memory(NamespaceId(id), String::new());
    let tables = [
        tenants(|tenant| Key::ByTenant(tenant, 0, SessionId::default())),
        (namespace(0), namespace(u64::MAX)),
        tenants(|tenant| Key::Schedule(tenant, String::new())),
    ];
    let mut lines = 0;
    for (shard, since) in since {
        let group = shards.group(*shard)?;
        for (first, end) in &tables {
            let mut next = Some(first.clone());
            while let Some(from) = next.take() {
                let page = read_page(group, &from, end, *since)?;
                next = page.next;
                // Not before: a directory without orphans has to stay empty.
                if files.ring.is_none() && !masters.is_empty() && !page.orphans.is_empty() {
                    let ring = Box::pin(Ring::create(directory, masters, false, now)).await;
                    files.ring = Some(ring.map_err(|cause| failed(directory, &cause))?);
                }
                for (tenant, orphan) in page.orphans {
                    match orphan {
                        Orphan::Session(id) => save_session(sessions, &tenant, id, &mut files).await?,
                        Orphan::Complete(line) => {
                            files.write(&tenant, &encode(&line)?).await?;
                            files.write(&tenant, b"\n").await?;
                        }
                    }
                    lines += 1;
                }
                // Most pages have no orphans, and would keep this thread from other tasks.
                tokio::task::yield_now().await;
            }
        }
    }
    files.sync().await?;
    Ok(lines)
}

struct Page {
    /// Each with its tenant.
    orphans: Vec<(String, Orphan)>,
    next: Option<Key>,
}

fn read_page(group: &Group, from: &Key, end: &Key, since: Timestamp) -> Result<Page> {
    let view = group.view();
    let mut rows = view.scan(from, end, PAGE_LEN + 1);
    let next = if rows.len() > PAGE_LEN { rows.pop().map(|(key, _)| key) } else { None };
    let orphans = rows.into_iter().filter_map(|row| select(&view, row, since)).collect();
    view.check().map_err(errors::storage)?;
    Ok(Page { orphans, next })
}

/// The tenant of a row and what to save of it, if it may have changed since a time.
fn select(view: &View<'_>, row: (Key, Row), since: Timestamp) -> Option<(String, Orphan)> {
    match row {
        (Key::ByTenant(tenant, _, id), _) => {
            // No import takes a trial.
            (view.session(id).filter(|row| row.trial().is_none())?.updated_at >= since)
                .then_some((tenant, Orphan::Session(id)))
        }
        (Key::Memory(id, key), Row::Memory(row)) => {
            let Some(Row::Namespace(namespace)) = view.get(&Key::Namespace(id)) else { return None };
            // The records in a copy of a namespace are older than it.
            if row.written_at.max(namespace.created_at) < since {
                return None;
            }
            let record = Box::new(convert::record(key, &row));
            let line = Line::Memory { namespace: namespace.name.clone(), record };
            Some((namespace.tenant.clone(), Orphan::Complete(line)))
        }
        // A schedule does not record when it was paused.
        (Key::Schedule(tenant, name), Row::Schedule(row)) if row.set_at >= since || row.paused => {
            let schedule = Box::new(ScheduleInfo::new(name, *row));
            Some((tenant, Orphan::Complete(Line::Schedule { schedule })))
        }
        _ => None,
    }
}

async fn save_session(sessions: &Sessions, tenant: &str, id: SessionId, files: &mut Files) -> Result<()> {
    let mut session = Box::new(sessions.reads.get(tenant, id, true).await?);
    // The events have all values.
    sessions.large_values.link_large(&mut session)?;
    let (export, parts) = match sessions.histories.export_any(tenant, id).await {
        Ok((export, parts)) => (Some(Box::new(export)), parts),
        // The session is past its retention, and its last event is gone.
        Err(failure) if failure.code == error::NOT_FOUND => (None, None),
        Err(failure) => return Err(failure),
    };
    let mut fields =
        serde_json::to_value(Line::Session { session, export }).map_err(|cause| unencodable(&cause))?;
    // The list of the events takes the place of their number.
    if let Some(fields) = fields.as_object_mut() {
        fields.shift_remove("events");
    }
    let mut text = sessions.large_values.render_text(id, &fields)?.into_bytes();
    // The object stays open for the events, which may not fit into memory.
    text.pop();
    text.extend_from_slice(b",\"events\":[");
    let mut next = Seq(0);
    loop {
        let page = match sessions.reads.read_events(tenant, id, next, PAGE_LEN, false).await {
            Ok(page) if !page.events.is_empty() => page,
            Ok(_) => break,
            // The session is past its retention, and its removal has begun.
            Err(failure) if failure.code == error::NOT_FOUND => break,
            Err(failure) => return Err(failure),
        };
        for event in &page.events {
            if event.seq > 0 {
                text.push(b',');
            }
            text.extend_from_slice(sessions.large_values.render_text(id, event)?.as_bytes());
        }
        files.write(tenant, &text).await?;
        text.clear();
        next = Seq(page.next);
    }
    text.extend_from_slice(b"]}\n");
    files.write(tenant, &text).await?;
    let Some(mut parts) = parts else { return Ok(()) };
    loop {
        match parts.next_line() {
            Ok(Some(line)) => files.write(tenant, &line).await?,
            Err(failure) if failure.code != error::NOT_FOUND => return Err(failure),
            // As above, if its removal has begun.
            _ => return Ok(()),
        }
    }
}

fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|cause| unencodable(&cause))
}

fn unencodable(cause: &serde_json::Error) -> ApiError {
    ApiError::new(error::INTERNAL, format!("cannot encode an orphan: {cause}"))
}

/// The file of each tenant that has orphans.
struct Files {
    directory: PathBuf,
    ring: Option<Arc<Ring>>,
    open: BTreeMap<String, (BufWriter<File>, Option<stream::Writer>)>,
}

impl Files {
    async fn write(&mut self, tenant: &str, bytes: &[u8]) -> Result<()> {
        let (file, frames) = match self.open.entry(tenant.to_owned()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => {
                let plain = orphans_file(&self.directory, tenant);
                let (sealed, name) = sealed_orphans(&plain);
                let frames = self.ring.as_ref().map(|ring| stream::Writer::new(ring, &name));
                let created = File::create(if frames.is_some() { sealed } else { plain }).await;
                new.insert((
                    BufWriter::new(created.map_err(|cause| failed(&self.directory, &cause))?),
                    frames,
                ))
            }
        };
        let sealed = frames.as_mut().map(|frames| frames.push(bytes));
        file.write_all(sealed.as_deref().unwrap_or(bytes))
            .await
            .map_err(|cause| failed(&self.directory, &cause))
    }

    async fn sync(self) -> Result<()> {
        for (mut file, frames) in self.open.into_values() {
            let last = frames.map(stream::Writer::finish).unwrap_or_default();
            file.write_all(&last).await.map_err(|cause| failed(&self.directory, &cause))?;
            file.flush().await.map_err(|cause| failed(&self.directory, &cause))?;
            file.get_ref().sync_all().await.map_err(|cause| failed(&self.directory, &cause))?;
        }
        Ok(())
    }
}

/// The bytes of a file of orphans.
pub type Contents = BoxStream<'static, io::Result<Bytes>>;

/// Opens a tenant's files in directories that [`save`] has written. `masters` are needed for encrypted ones.
pub async fn open(directories: &[PathBuf], tenant: &str, masters: &Masters) -> Result<Vec<Contents>> {
    let mut files = Vec::new();
    for directory in directories {
        let plain = orphans_file(directory, tenant);
        let (sealed, name) = sealed_orphans(&plain);
        if let Some(file) = open_existing(&sealed).await? {
            let ring = Ring::load(directory, masters).await.map_err(|cause| failed(directory, &cause))?;
            let ring = ring.ok_or_else(|| failed(directory, &"its data keys in keys.json are missing"))?;
            files.push(read_frames(stream::Reader::new(ring, &name, file.into_std().await)));
        } else if let Some(file) = open_existing(&plain).await? {
            files.push(ReaderStream::with_capacity(file, READ_BYTES).boxed());
        }
    }
    Ok(files)
}

async fn open_existing(path: &Path) -> Result<Option<File>> {
    match File::open(path).await {
        Ok(file) => Ok(Some(file)),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(failed(path, &cause)),
    }
}

fn read_frames(frames: stream::Reader<std::fs::File>) -> Contents {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        for frame in frames {
            // The client has left.
            if sender.blocking_send(frame.map(Bytes::from)).is_err() {
                return;
            }
        }
    });
    futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

fn failed(directory: &Path, cause: &impl std::fmt::Display) -> ApiError {
    ApiError::new(error::INTERNAL, format!("{}: {cause}", directory.display()))
}
