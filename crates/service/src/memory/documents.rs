//! Imports a document: makes the records under its name equal to its pieces.

use std::collections::BTreeSet;

use api::{
    ApiError, Result, error,
    memory::{DOCUMENT_NAME_BYTES_MAX, Document, ImportedDocument, NewRecord, RECORDS_MAX},
};
use machine::{MemoryUpdate, limits};
use serde_json::{Map, Value};

use super::{AgentMemory, name_of, request, split};
use crate::large_values::read_page_in_turn;

/// How often an import writes again after another one has changed the same document.
const ROUNDS_MAX: usize = 4;
/// The fields of the metadata that tell which piece a record is.
const DOCUMENT: &str = "document";
const PIECE: &str = "piece";

/// The records that a document should have.
struct Wanted {
    name: String,
    metadata: Map<String, Value>,
    pieces: Vec<String>,
}

impl Wanted {
    fn new(document: Document) -> Result<Self> {
        if !(1..=DOCUMENT_NAME_BYTES_MAX).contains(&document.name.len()) {
            let found = document.name.len();
            return Err(ApiError::invalid(format!(
                "name: expected 1 to {DOCUMENT_NAME_BYTES_MAX} bytes, found {found}"
            )));
        }
        let pieces = split::pieces(&document)?;
        let wanted = Self { name: document.name, metadata: document.metadata.unwrap_or_default(), pieces };
        if let Some(field) = [DOCUMENT, PIECE].into_iter().find(|field| wanted.metadata.contains_key(*field))
        {
            return Err(ApiError::invalid(format!(
                "metadata.{field}: the import sets it; choose another name"
            )));
        }
        let (bytes, bytes_max) = (wanted.metadata_bytes(), limits::MEMORY_METADATA_BYTES_MAX);
        if bytes > bytes_max {
            let detail = format!("metadata: expected at most {bytes_max} bytes with the name, found {bytes}");
            return Err(ApiError::new(error::TOO_LARGE, detail));
        }
        Ok(wanted)
    }

    fn key(&self, number: usize) -> String {
        format!("{}#{number:05}", self.name)
    }

    /// The number of the piece that a key stands for.
    fn number(&self, key: &str) -> Option<usize> {
        key.rsplit_once('#')?.1.parse().ok().filter(|number| self.key(*number) == key)
    }

    fn piece(&self, number: usize) -> Option<&String> {
        self.pieces.get(number.checked_sub(1)?)
    }

    fn metadata(&self, number: usize) -> Value {
        let own = [(DOCUMENT.to_owned(), self.name.as_str().into()), (PIECE.to_owned(), number.into())];
        Value::Object(own.into_iter().chain(self.metadata.clone()).collect())
    }

    /// The most that the metadata of a piece takes.
    fn metadata_bytes(&self) -> usize {
        self.metadata(self.pieces.len()).to_string().len()
    }
}

/// How the records differ from the pieces.
struct Difference {
    /// The numbers of the pieces to write.
    to_write: BTreeSet<usize>,
    /// How many of them have no record.
    missing: usize,
    to_remove: Vec<String>,
}

impl AgentMemory {
    /// Splits a document into records, which replace those of its earlier text.
    ///
    /// That takes several commands. So each import looks again after it has written, and of several that overlap, the
    /// last one leaves its whole text.
    pub async fn import_document(
        &self,
        tenant: &str,
        namespace: &str,
        document: Document,
    ) -> Result<ImportedDocument> {
        name_of(tenant, namespace)?;
        let bytes = document.text.len() as u64;
        let wanted = read_page_in_turn(tenant, bytes, move || Wanted::new(document)).await?;
        let mut done = ImportedDocument { pieces: wanted.pieces.len(), written: 0, removed: 0 };
        for round in 0..=ROUNDS_MAX {
            let Difference { to_write, missing, to_remove } =
                self.compare((tenant, namespace), &wanted, round == 0).await?;
            if to_write.is_empty() && to_remove.is_empty() {
                return Ok(done);
            }
            // Each command is admitted again, but an import that cannot be complete should not begin.
            if missing > 0 {
                drop(self.quotas.admit_records(tenant, missing as u64).await?);
            }
            self.write_pieces((tenant, namespace), &wanted, &to_write).await?;
            for keys in to_remove.chunks(limits::MEMORIES_PER_COMMAND) {
                let update =
                    MemoryUpdate::Remove { request: request(), keys: keys.to_vec(), if_version: None };
                self.update_memory(tenant, namespace, update).await?;
            }
            done.written = done.written.max(to_write.len());
            done.removed = done.removed.max(to_remove.len());
        }
        let detail = format!(
            "the records of {:?} keep changing or expiring during its import: import one text at a time",
            wanted.name
        );
        Err(ApiError::new(error::CONFLICT, detail))
    }

    /// With `renews`, a record that expires is written even if it is as wanted, which begins its life anew.
    async fn compare(
        &self,
        (tenant, namespace): (&str, &str),
        wanted: &Wanted,
        renews: bool,
    ) -> Result<Difference> {
        let (prefix, count) = (format!("{}#", wanted.name), wanted.pieces.len());
        let mut found = Difference { to_write: (1..=count).collect(), missing: count, to_remove: Vec::new() };
        let mut cursor = None;
        loop {
            let page = match self.records(tenant, namespace, &prefix, cursor.as_deref(), RECORDS_MAX).await {
                Err(absent) if absent.code == error::NOT_FOUND => return Ok(found),
                page => page?,
            };
            for record in page.records {
                let Some(number) = wanted.number(&record.key) else { continue };
                let Some(piece) = wanted.piece(number) else {
                    // Another record may just have such a key.
                    if record.metadata[DOCUMENT] == wanted.name.as_str() {
                        found.to_remove.push(record.key);
                    }
                    continue;
                };
                found.missing -= 1;
                let is_same = record.content == *piece && record.metadata == wanted.metadata(number);
                if is_same && (!renews || record.expires_at.is_none()) {
                    found.to_write.remove(&number);
                }
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(found);
            }
        }
    }

    async fn write_pieces(
        &self,
        (tenant, namespace): (&str, &str),
        wanted: &Wanted,
        numbers: &BTreeSet<usize>,
    ) -> Result<()> {
        let longest = wanted.pieces.iter().map(String::len).max().unwrap_or(0) + wanted.metadata_bytes();
        let per_command = (limits::MEMORY_UPDATE_BYTES_MAX / longest).clamp(1, limits::MEMORIES_PER_COMMAND);
        let numbers: Vec<usize> = numbers.iter().copied().collect();
        for numbers in numbers.chunks(per_command) {
            let records = numbers.iter().map(|number| NewRecord {
                key: Some(wanted.key(*number)),
                content: wanted.pieces[number - 1].clone(),
                metadata: Some(wanted.metadata(*number)),
                ..NewRecord::default()
            });
            let records: Vec<NewRecord> = records.collect();
            self.write_records(tenant, namespace, records).await?;
        }
        Ok(())
    }
}
