//! Output of the command line.
//!
//! **Invariant:** all text leaves through this module, which escapes control characters, whoever wrote them.

pub(crate) mod escape;

use std::{
    io::{ErrorKind, IsTerminal as _, Write as _},
    sync::atomic::{AtomicBool, Ordering},
};

use clap::ValueEnum;
use comfy_table::{LineStyle, Table, TableStyle, presets::ASCII_MARKDOWN};
use ids::Timestamp;
use serde::Serialize;
use serde_json::Value;

use crate::utf8;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable tables.
    Table,
    /// Markdown tables, for documents.
    Markdown,
    /// JSON, for scripts.
    Json,
}

static MARKDOWN: AtomicBool = AtomicBool::new(false);
static WIDE: AtomicBool = AtomicBool::new(false);

/// Width of the padding around a cell and between columns.
const PADDING: usize = 3;
/// Minimum width of a truncated column; a narrower one is hidden.
const COLUMN_WIDTH_MIN: usize = 12;
/// Length of a shortened value, in characters.
const SHORTENED_CHARS: usize = 60;
/// A longer value would flood a terminal, which gets only its beginning.
const TERMINAL_BYTES_MAX: usize = 256 << 10;
const BEGINNING_BYTES: usize = 2 << 10;
/// Only a rule below the header.
const PLAIN: TableStyle = TableStyle::new().header_separator(LineStyle::none().fill('─').junction('─'));

/// Sets the format of all further output. `wide` keeps all columns and full timestamps, even on a terminal.
pub(crate) fn set_format(format: Format, wide: bool) {
    MARKDOWN.store(format == Format::Markdown, Ordering::Relaxed);
    WIDE.store(wide, Ordering::Relaxed);
}

/// Prints a line.
pub(crate) fn line(text: impl std::fmt::Display) {
    write_line(&escape::controls(&text.to_string()));
}

/// Prints a stored text that programs save or pass on. They get it as it is; only a terminal gets escapes.
pub(crate) fn content(text: &str) {
    if std::io::stdout().is_terminal() { line(text) } else { write_line(text) }
}

/// Prints the content of a file as it is, without a line end; only a terminal gets escapes.
pub(crate) fn file_content(bytes: &[u8]) {
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        line(String::from_utf8_lossy(bytes));
    } else {
        check_written(stdout.write_all(bytes).and_then(|()| stdout.flush()));
    }
}

/// Prints text that arrives in pieces, which may end within a line or a character.
#[derive(Default)]
pub(crate) struct Pieces(utf8::Decoder);

impl Pieces {
    pub(crate) fn print(&mut self, piece: &[u8]) {
        check_written(write!(std::io::stdout(), "{}", escape::controls(&self.0.decode(piece))));
    }
}

fn write_line(text: &str) {
    check_written(writeln!(std::io::stdout(), "{text}"));
}

/// Like other tools, exits quietly if the pipe is closed. Any other error ends the program with 1, so that no script
/// mistakes a truncated file for the whole output.
fn check_written(result: std::io::Result<()>) {
    match result {
        Ok(()) => {}
        Err(cause) if cause.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(cause) => {
            error(&format!("cannot write to standard output: {cause}"));
            std::process::exit(1);
        }
    }
}

/// Prints text at once, and does not end the line.
pub(crate) fn fragment(text: &str) {
    let mut stdout = std::io::stdout();
    check_written(stdout.write_all(escape::controls(text).as_bytes()).and_then(|()| stdout.flush()));
}

/// Prints text to standard error, and does not end the line.
pub(crate) fn prompt(text: &str) {
    // Standard error may be closed.
    let _ = std::io::stderr().write_all(escape::controls(text).as_bytes());
}

/// Prints a line to standard error, where standard output is for a result.
pub(crate) fn note(message: &str) {
    prompt(&format!("{message}\n"));
}

/// Prints a warning to standard error.
pub(crate) fn warn(message: &str) {
    prompt(&format!("warning: {message}\n"));
}

/// Prints an error to standard error.
pub(crate) fn error(message: &str) {
    prompt(&format!("error: {message}\n"));
}

/// Prints JSON.
pub(crate) fn json(value: &impl Serialize) {
    line(serde_json::to_string_pretty(value).unwrap_or_default());
}

/// Prints a table whose cells were formatted by [`text`]. On a terminal, it hides the last columns if
/// they do not fit, and shows ages instead of timestamps.
pub(crate) fn table(titles: &[&str], rows: impl IntoIterator<Item = impl IntoIterator<Item = String>>) {
    fitted_table(titles, rows);
}

/// Like [`table`]. Returns the number of columns, from the left, that are shown whole.
pub(crate) fn fitted_table(
    titles: &[&str],
    rows: impl IntoIterator<Item = impl IntoIterator<Item = String>>,
) -> usize {
    let markdown = MARKDOWN.load(Ordering::Relaxed);
    let width = if markdown || WIDE.load(Ordering::Relaxed) { None } else { terminal_width() };
    let now = width.map(|_| now());
    let cell = |shown: String| {
        let at = now.and_then(|now| Some((now, Timestamp::parse(&shown)?)));
        at.map_or(shown, |(now, at)| age(now, at))
    };
    let mut cells: Vec<Vec<String>> =
        rows.into_iter().map(|row| row.into_iter().map(cell).collect()).collect();
    let whole = cells.clone();
    let shown = width.map_or(titles.len(), |width| fit(titles, &mut cells, width));
    let mut table = Table::new();
    table.load_style(if markdown { ASCII_MARKDOWN } else { PLAIN });
    table.set_header(&titles[..shown]);
    for row in &cells {
        table.add_row(&row[..shown]);
    }
    line(table);
    if shown < titles.len() {
        line(format!("{} more columns: use --wide to show them", titles.len() - shown));
    }
    shown - usize::from(cells != whole)
}

/// The width of the terminal, if standard output is one.
fn terminal_width() -> Option<usize> {
    let stdout = std::io::stdout();
    let size = stdout.is_terminal().then(|| rustix::termios::tcgetwinsize(&stdout).ok()).flatten()?;
    Some(usize::from(size.ws_col)).filter(|columns| *columns > 0)
}

#[expect(clippy::disallowed_methods, reason = "ages are shown relative to the wall clock")]
pub(crate) fn now() -> Timestamp {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(now.as_micros()).unwrap_or(u64::MAX))
}

/// How long ago a time was, or how far ahead it is.
fn age(now: Timestamp, at: Timestamp) -> String {
    let seconds = now.max(at).since(now.min(at)).as_secs();
    let span = match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    };
    if at > now && seconds > 0 { format!("in {span}") } else { format!("{span} ago") }
}

/// Returns how many columns fit into the width, and truncates the last one if necessary.
fn fit(titles: &[&str], cells: &mut [Vec<String>], width: usize) -> usize {
    let mut left = width;
    for (column, title) in titles.iter().enumerate() {
        let lengths = cells.iter().map(|row| row[column].chars().count());
        let needed = lengths.chain([title.chars().count()]).max().unwrap_or(0) + PADDING;
        if needed <= left {
            left -= needed;
            continue;
        }
        if left < COLUMN_WIDTH_MIN && column > 0 {
            return column;
        }
        for cell in cells.iter_mut().map(|row| &mut row[column]) {
            if cell.chars().count() + PADDING > left {
                *cell = cell.chars().take(left.saturating_sub(PADDING + 1)).chain(['…']).collect();
            }
        }
        return column + 1;
    }
    titles.len()
}

/// Formats a value for display within a line or a cell.
pub(crate) fn text(value: &(impl Serialize + ?Sized)) -> String {
    let text = match serde_json::to_value(value).unwrap_or_default() {
        Value::Null => return "-".to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    };
    escape::one_line(&if MARKDOWN.load(Ordering::Relaxed) { escape::markdown(&text) } else { text })
}

/// Formats a message that may have several lines. Those after the first are indented, so that none of them passes for
/// a line of this program.
pub(crate) fn message(message: &str) -> String {
    if MARKDOWN.load(Ordering::Relaxed) {
        escape::markdown_lines(message)
    } else {
        message.trim_end().replace('\n', "\n    ")
    }
}

/// Formats a whole value as indented JSON, to follow a label or to stand alone.
pub(crate) fn pretty(value: &Value) -> String {
    json_block(format!("{value:#}"))
}

/// Like [`pretty`], for a value that is JSON text already.
pub(crate) fn json_block(json: String) -> String {
    if MARKDOWN.load(Ordering::Relaxed) { format!("\n{}\n", escape::fenced(&json)) } else { json }
}

/// Whether a formatted value is too long for a terminal.
pub(crate) fn floods(text: &str) -> bool {
    text.len() > TERMINAL_BYTES_MAX
}

/// On a terminal, cuts a formatted value that would flood it. `save` are the arguments of `sessions save` for it.
pub(crate) fn bounded(text: String, save: &str) -> String {
    if !floods(&text) || !std::io::stdout().is_terminal() {
        return text;
    }
    let beginning = &text[..text.floor_char_boundary(BEGINNING_BYTES)];
    format!("{beginning}…\n({} bytes: `orchestra sessions save {save}` writes all of it)", text.len())
}

/// Formats a value as JSON in one line, which ends in `…` if the value is too long.
pub(crate) fn shortened(value: &Value) -> String {
    let json = value.to_string();
    match json.char_indices().nth(SHORTENED_CHARS) {
        Some((end, _)) => format!("{}…", &json[..end]),
        None => json,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_come_is_not_shown_as_past() {
        let (earlier, later) = (Timestamp::from_millis(0), Timestamp::from_millis(300_000));
        assert_eq!([age(later, earlier), age(earlier, later)], ["5m ago", "in 5m"]);
    }

    #[test]
    fn columns_that_do_not_fit_are_truncated_or_hidden() {
        let rows = || vec![vec!["ses_1".to_owned(), "waits for a signal".to_owned(), "3".to_owned()]];
        let fitted = |width| {
            let mut cells = rows();
            let shown = fit(&["session", "waits for", "n"], &mut cells, width);
            (shown, cells.remove(0)[..shown].join("|"))
        };
        assert_eq!(fitted(35), (3, "ses_1|waits for a signal|3".to_owned()));
        assert_eq!(fitted(34), (2, "ses_1|waits for a signal".to_owned()));
        assert_eq!(fitted(27), (2, "ses_1|waits for a s…".to_owned()));
        assert_eq!(fitted(20), (1, "ses_1".to_owned()));
        assert_eq!(fitted(5), (1, "s…".to_owned()));
    }
}
