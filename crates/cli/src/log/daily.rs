//! A log file for each day, of which the oldest are deleted.
//!
//! The library can delete them too, but takes any name that begins and ends alike, such as `orchestra-audit.log`.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use ids::Date;
use tracing_appender::rolling::{InitError, RollingFileAppender, Rotation};

use crate::output::now;

const PREFIX: &str = "orchestra";
const SUFFIX: &str = "log";

/// Writes to `orchestra.YYYY-MM-DD.log`.
pub(super) struct DailyFiles {
    appender: RollingFileAppender,
    directory: PathBuf,
    days_kept: usize,
    pruned_on: Option<Date>,
}

impl DailyFiles {
    pub(super) fn new(directory: &Path, days_kept: usize) -> Result<Self, InitError> {
        let builder = RollingFileAppender::builder().rotation(Rotation::DAILY);
        let appender = builder.filename_prefix(PREFIX).filename_suffix(SUFFIX).build(directory)?;
        Ok(Self { appender, directory: directory.to_owned(), days_kept, pruned_on: None })
    }

    fn prune(&self) -> io::Result<()> {
        let names =
            fs::read_dir(&self.directory)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| is_daily(name)).collect();
        names.sort();
        names
            .iter()
            .rev()
            .skip(self.days_kept)
            .try_for_each(|name| fs::remove_file(self.directory.join(name)))
    }
}

fn is_daily(name: &str) -> bool {
    let is_date = |text: &str| text.parse::<jiff::civil::Date>().is_ok_and(|date| date.to_string() == text);
    matches!(name.split('.').collect::<Vec<_>>()[..], [PREFIX, date, SUFFIX] if is_date(date))
}

impl Write for DailyFiles {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let today = Some(Date::of(now()));
        // First, so that today's file is among those that are kept.
        let written = self.appender.write(bytes);
        if self.pruned_on != today {
            self.pruned_on = today;
            // What cannot be deleted is tried again tomorrow.
            let _ = self.prune();
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        self.appender.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_daily_files_are_deleted() {
        let temp = tempfile::tempdir().unwrap();
        let kept =
            ["orchestra-audit.log", "orchestra.log", "orchestra.20010101.log", "orchestra.2001-01-02.log"];
        let old = "orchestra.2001-01-01.log";
        for name in kept.iter().chain([&old]) {
            fs::write(temp.path().join(name), "x").unwrap();
        }
        DailyFiles::new(temp.path(), 2).unwrap().write_all(b"line\n").unwrap();
        assert!(kept.iter().all(|name| temp.path().join(name).exists()) && !temp.path().join(old).exists());
    }
}
