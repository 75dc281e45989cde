//! The sink that appends to files: one for each day, and another whenever that is full.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use api::audit::Anchor;
use ids::{Date, Timestamp};
use machine::AuditCursor;

/// The file that says `SEQ:MAC TIME` of the last row that was written. Without it, all rows are written again.
const CURSOR: &str = "cursor";

/// A directory of this node's own.
#[derive(Debug)]
pub struct FileSink {
    directory: PathBuf,
    file_bytes_max: u64,
    cursor: AuditCursor,
}

impl FileSink {
    /// Continues where the files in the directory end.
    #[must_use]
    pub fn new(directory: PathBuf, file_bytes_max: u64) -> Self {
        let cursor = fs::read_to_string(directory.join(CURSOR)).ok().and_then(|text| {
            let (row, at) = text.trim_end().split_once(' ')?;
            Some(AuditCursor { row: row.parse::<Anchor>().ok()?.0, at: Timestamp::parse(at)? })
        });
        Self { directory, file_bytes_max, cursor: cursor.unwrap_or_default() }
    }

    pub(super) fn cursor(&self) -> AuditCursor {
        self.cursor
    }

    pub(super) async fn write(&self, now: Timestamp, lines: String) -> Result<(), String> {
        let bytes_max = self.file_bytes_max;
        self.in_directory(move |directory| append(directory, Date::of(now), bytes_max, &lines)).await
    }

    pub(super) async fn advance(&mut self, cursor: AuditCursor) -> Result<(), String> {
        self.cursor = cursor;
        self.in_directory(move |directory| {
            let draft = directory.join(CURSOR).with_extension("new");
            let mut file = File::create(&draft)?;
            writeln!(file, "{} {}", Anchor(cursor.row), cursor.at)?;
            file.sync_data()?;
            fs::rename(draft, directory.join(CURSOR))
        })
        .await
    }

    async fn in_directory(
        &self,
        work: impl FnOnce(&Path) -> io::Result<()> + Send + 'static,
    ) -> Result<(), String> {
        let directory = self.directory.clone();
        let done =
            tokio::task::spawn_blocking(move || work(&directory)).await.map_err(|error| error.to_string())?;
        done.map_err(|error| format!("{}: {error}", self.directory.display()))
    }
}

/// Opens the file each time, so that others may move or delete it.
fn append(directory: &Path, Date { year, month, day }: Date, bytes_max: u64, lines: &str) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let path = |number: u32| directory.join(format!("audit-{year:04}-{month:02}-{day:02}-{number:03}.jsonl"));
    let mut number = 1;
    while fs::metadata(path(number)).is_ok_and(|file| file.len() >= bytes_max) {
        number += 1;
    }
    let mut file = File::options().create(true).read(true).append(true).open(path(number))?;
    let (length, mut last) = (file.metadata()?.len(), *b"\n");
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    // A line that a crash or a full disk has torn must not spoil the next one.
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    file.write_all(lines.as_bytes())?;
    file.sync_data()?;
    if length == 0 { File::open(directory)?.sync_all() } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use ids::Digest;
    use machine::AuditLink;

    use super::*;

    #[tokio::test]
    async fn files_rotate_by_size_and_day_and_a_new_sink_continues() {
        let temp = tempfile::tempdir().unwrap();
        let (mut sink, day) = (FileSink::new(temp.path().to_owned(), 10), 86_400_000_000);
        for (at, lines) in [(0, "torn"), (1, "second\n"), (2, "third\n"), (day, "fourth\n")] {
            sink.write(Timestamp(at), lines.to_owned()).await.unwrap();
        }
        let read =
            |name: &str| fs::read_to_string(temp.path().join(format!("audit-1970-01-{name}.jsonl"))).unwrap();
        assert_eq!(["01-001", "01-002", "02-001"].map(read), ["torn\nsecond\n", "third\n", "fourth\n"]);

        let cursor = AuditCursor { row: AuditLink { seq: 4, mac: Digest([7; 32]) }, at: Timestamp(day) };
        sink.advance(cursor).await.unwrap();
        assert_eq!(FileSink::new(temp.path().to_owned(), 10).cursor(), cursor);
    }
}
