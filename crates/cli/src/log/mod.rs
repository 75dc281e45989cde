//! Log destinations: standard error and, if configured, a directory, a file and a collector. Secrets are redacted,
//! and logging never fails or blocks the caller.

mod daily;
pub(crate) mod filter;
mod sink;

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
};

use anyhow::Context as _;
use server::{
    Redactor,
    config::{Log, LogFormat},
};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::{
    field::RecordFields,
    fmt::{
        FormatFields, MakeWriter,
        format::{DefaultFields, Writer},
    },
};

use crate::output::{escape, warn};

/// Maximum number of queued lines, for each destination other than standard error.
const QUEUED_LINES_MAX: usize = 16_384;

/// Formats the message and the fields of a line of text with their control characters escaped. The whole line cannot
/// be, because it may have colours.
#[derive(Debug)]
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::controls(&text))
    }
}

/// Creates a redacting writer for each log line.
pub(crate) struct LogWriter {
    redactor: Redactor,
    is_json: bool,
    /// The directory, the file and the collector.
    sinks: [Option<NonBlocking>; 3],
}

/// Flushes the queued lines on drop, for at most one second.
#[derive(Debug)]
#[must_use]
pub(crate) struct FlushGuard(#[expect(dead_code, reason = "only held to be dropped")] Vec<WorkerGuard>);

impl LogWriter {
    pub(crate) fn new(redactor: Redactor, log: &Log) -> anyhow::Result<(Self, FlushGuard)> {
        let in_background = |name: &str| {
            let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX).lossy(true);
            builder.thread_name(name)
        };
        let files = log.directory.as_ref().map(|directory| {
            let files = daily::DailyFiles::new(directory, log.days_kept)
                .with_context(|| format!("log.directory: {}", directory.display()))?;
            anyhow::Ok(in_background("log").finish(files))
        });
        let file = log.file.as_deref().and_then(open).map(|file| in_background("log-file").finish(file));
        let collector = sink::Sink::new(log)?.map(|sink| in_background("log-sink").finish(sink));
        let (lines, guards): (Vec<_>, Vec<_>) =
            [files.transpose()?, file, collector].into_iter().map(Option::unzip).unzip();
        let sinks = [lines[0].clone(), lines[1].clone(), lines[2].clone()];
        let is_json = matches!(log.format, LogFormat::Json);
        Ok((Self { redactor, is_json, sinks }, FlushGuard(guards.into_iter().flatten().collect())))
    }
}

/// Opens `log.file`. A failure is no error, because the path may come from a variable meant for another program.
fn open(path: &Path) -> Option<File> {
    let file = File::options().create(true).append(true).open(path);
    file.inspect_err(|error| warn(&format!("not logging to {}: {error}", path.display()))).ok()
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { redactor: &self.redactor, is_json: self.is_json, sinks: self.sinks.clone() }
    }
}

/// Writes a log line. Redacts it here, because libraries also log and do not know what is secret.
pub(crate) struct Line<'a> {
    redactor: &'a Redactor,
    is_json: bool,
    sinks: [Option<NonBlocking>; 3],
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let text = self.redactor.redact(&text);
        let text = if self.is_json { escape::controls(&text) } else { (*text).into() };
        // Lost if standard error is closed or its disk is full.
        let _ = io::stderr().write_all(text.as_bytes());
        for lines in self.sinks.iter_mut().flatten() {
            // Lost if the queue is full.
            let _ = lines.write_all(text.as_bytes());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_fields_are_escaped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines = tracing_subscriber::fmt().fmt_fields(EscapedFields).with_writer(file.reopen().unwrap());
        tracing::subscriber::with_default(
            lines.finish(),
            || tracing::warn!(error = %"\u{1b}[2J\u{202e}", "failed"),
        );
        let logged = std::fs::read_to_string(file.path()).unwrap();
        assert!(logged.ends_with("failed error=\\u001b[2J\\u202e\n"), "{logged:?}");
    }
}
