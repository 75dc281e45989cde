//! Shows the stream of a session: for `sessions stream`, and beside the progress of `start --wait`.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use api::stream::StreamItem;
use indicatif::ProgressBar;

use crate::{
    Remote,
    client::Client,
    output::{Format, escape, fragment, line, prompt},
};

/// Size at which an unfinished line leaves the progress display, which is drawn anew all the time.
const OPEN_LINE_BYTES_MAX: usize = 400;
/// Maximum bytes that are kept back while a person is asked for an approval.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// Prints the stream of a session until it ends.
pub(super) async fn run(id: &str, after: Option<String>, remote: &Remote) -> anyhow::Result<()> {
    let (client, mut lines) = (remote.client()?, Lines::default());
    let followed = client.stream(id, after, |item, json| match remote.output {
        Format::Json => line(json),
        Format::Table | Format::Markdown => fragment(&lines.render(item)),
    });
    let result = followed.await;
    fragment(lines.end());
    result
}

/// Lines of progress that wait for the end of a line of tokens, because a log often has both standard streams.
#[derive(Default)]
pub(super) struct HeldLines {
    /// `None` unless a line of tokens is unfinished.
    lines: Mutex<Option<String>>,
}

impl HeldLines {
    /// What to print now for a line of progress.
    pub(super) fn add(&self, line: &str) -> String {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(held) = lines.as_mut() else { return format!("{line}\n") };
        held.extend([line, "\n"]);
        String::new()
    }

    /// What to print after tokens, which may have left their line unfinished.
    pub(super) fn release(&self, is_unfinished: bool) -> String {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        let held = lines.take().unwrap_or_default();
        if !is_unfinished {
            return held;
        }
        *lines = Some(held);
        String::new()
    }
}

/// Prints the stream of a session to standard error, above the progress line if there is one.
pub(super) async fn show_tokens(client: &Client, id: &str, bar: Option<&ProgressBar>, held: &HeldLines) {
    let bar = bar.filter(|bar| !bar.is_hidden());
    let (mut lines, mut unprinted) = (Lines { is_beside_progress: true, ..Lines::default() }, String::new());
    let followed = client.stream(id, None, |item, _| {
        let text = lines.render(item);
        let Some(bar) = bar else {
            prompt(&text);
            return fragment(&held.release(lines.open.is_some()));
        };
        // It is hidden while a question waits for its answer.
        if bar.is_hidden() {
            if unprinted.len() < DEFERRED_BYTES_MAX {
                unprinted.push_str(&text);
            }
            return;
        }
        unprinted.push_str(&text);
        if unprinted.len() - unprinted.rfind('\n').unwrap_or(0) > OPEN_LINE_BYTES_MAX {
            unprinted.push_str(lines.end());
        }
        let open = unprinted.split_off(unprinted.rfind('\n').map_or(0, |end| end + 1));
        bar.set_prefix(if open.is_empty() {
            String::new()
        } else {
            format!("{}\n", escape::controls(&open))
        });
        let whole = std::mem::replace(&mut unprinted, open);
        if !whole.is_empty() {
            bar.suspend(|| prompt(&whole));
        }
    });
    // The events decide how the command ends, and report what is wrong with the connection.
    let _ = followed.await;
    unprinted.push_str(lines.end());
    match bar {
        Some(bar) => {
            bar.set_prefix("");
            bar.suspend(|| prompt(&unprinted));
        }
        None => {
            prompt(&unprinted);
            fragment(&held.release(false));
        }
    }
}

/// Lays items out as lines that begin with their step, so that no text passes for a line of this program.
#[derive(Default)]
struct Lines {
    /// The label of the unfinished line.
    open: Option<String>,
    /// Whether lines of progress come beside it. It then has only text, and that as the model wrote it.
    is_beside_progress: bool,
    /// The steps whose committed form is being skipped.
    skipped: BTreeSet<String>,
}

impl Lines {
    /// Ends the unfinished line, if there is one.
    fn end(&mut self) -> &'static str {
        if self.open.take().is_some() { "\n" } else { "" }
    }

    /// What to print for an item. Its control characters are not escaped yet.
    fn render(&mut self, item: &StreamItem) -> String {
        let step = escape::one_line(item.step.as_deref().unwrap_or("session"));
        let reason = item.reason.as_deref().unwrap_or_default();
        match &*item.r#type {
            "delta" if !self.skipped.contains(&step) => {
                // The path of a handler's call does not tell its agent.
                let agent = item.agent.as_deref().filter(|agent| step.rsplit('/').next() != Some(*agent));
                let agent = agent.map(|agent| format!(" ({})", escape::one_line(agent))).unwrap_or_default();
                let label = match item.kind.as_deref() {
                    Some("text" | "output") => format!("{step}{agent} | "),
                    Some("reasoning") => format!("{step} (reasoning) | "),
                    _ => return String::new(),
                };
                self.text(&label, item.text.as_deref().unwrap_or_default())
            }
            "reset" if reason == "revised" && self.is_beside_progress => {
                self.skipped.insert(step);
                String::new()
            }
            "reset" => {
                self.skipped.remove(&step);
                format!(
                    "{}{step}: the text above does not count ({})\n",
                    self.end(),
                    escape::one_line(reason)
                )
            }
            "tool_called" | "tool_result" | "approval_requested" if !self.is_beside_progress => {
                let tool = escape::one_line(item.tool.as_deref().unwrap_or_default());
                let fact = match (&*item.r#type, item.failed) {
                    ("tool_called", _) => format!("calls {tool}"),
                    ("tool_result", Some(true)) => format!("{tool} has failed"),
                    ("tool_result", _) => format!("{tool} has returned"),
                    _ => "waits for approval".to_owned(),
                };
                format!("{}{step}: {fact}\n", self.end())
            }
            "paused" if !self.is_beside_progress => {
                format!("{}{step}: is paused ({})\n", self.end(), escape::one_line(reason))
            }
            "committed" | "ended" => {
                self.skipped.remove(&step);
                self.end().to_owned()
            }
            _ => String::new(),
        }
    }

    fn text(&mut self, label: &str, text: &str) -> String {
        let mut rendered = String::new();
        for line in text.split_inclusive('\n') {
            if self.open.as_deref() != Some(label) {
                rendered.push_str(self.end());
                rendered.push_str(label);
            }
            rendered.push_str(line);
            self.open = (!line.ends_with('\n')).then(|| label.to_owned());
        }
        rendered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_waits_for_the_end_of_a_line_of_tokens() {
        let held = HeldLines::default();
        assert_eq!(held.add("a"), "a\n");
        assert_eq!([held.release(true), held.add("b"), held.release(true), held.add("c")].concat(), "");
        assert_eq!([held.release(false), held.add("d")], ["b\nc\n", "d\n"]);
    }

    #[test]
    fn every_line_names_its_step() {
        let delta = |step, text: &str| StreamItem {
            kind: Some("text".into()),
            text: Some(text.to_owned()),
            ..StreamItem::new("delta", Some(step))
        };
        let reset = StreamItem { reason: Some("failed".into()), ..StreamItem::new("reset", Some("a")) };
        let items = [delta("a", "one "), delta("a", "two\nerror: no"), delta("b", "three"), reset];
        let mut lines = Lines::default();
        let printed: String = items.iter().map(|item| lines.render(item)).collect();
        assert_eq!(
            printed,
            "a | one two\na | error: no\nb | three\na: the text above does not count (failed)\n"
        );
    }
}
