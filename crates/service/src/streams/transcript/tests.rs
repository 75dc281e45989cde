//! Tests of the items that pieces and entries become.

use ids::{Digest, Seq};

use super::*;

fn mark(taken: usize) -> Mark {
    Mark { seq: Seq(2), digest: Digest::default(), taken, oldest_approval: None }
}

fn closing(end: End) -> Closing {
    Closing { step: StepId::default(), path: "a".into(), dispatch: Some(Dispatch(1)), is_agent: true, end }
}

/// The items for pieces of runs, and for the end of their dispatch.
fn transcribed(pieces: &[(u32, &str)], end: End) -> Vec<StreamItem> {
    let mut transcript = Transcript::default();
    for &(run, text) in pieces {
        let piece = StreamPiece { dispatch: 1, run, text: text.to_owned(), ..StreamPiece::default() };
        transcript.add_piece(StepId::default(), "a", &piece);
    }
    transcript.close(mark(0), &closing(end), None);
    assert!(transcript.cursor.shown.is_empty());
    transcript.items
}

fn outline(items: &[StreamItem]) -> Vec<&str> {
    items
        .iter()
        .map(|item| item.text.as_deref().or(item.reason.as_deref()).unwrap_or(&*item.r#type))
        .collect()
}

#[test]
fn the_text_after_the_last_reset_is_the_committed_answer() {
    let answer = || End::Completed(Some("one two".into()));
    assert_eq!(outline(&transcribed(&[], answer())), ["one two", "committed"]);
    assert_eq!(outline(&transcribed(&[(7, "one")], answer())), ["one", " two", "committed"]);
    let fallback = transcribed(&[(7, "on"), (8, "one two")], answer());
    assert_eq!(outline(&fallback), ["on", "restarted", "one two", "committed"]);
    assert_eq!(outline(&transcribed(&[(7, "```")], answer())), ["```", "revised", "one two", "committed"]);
    assert_eq!(outline(&transcribed(&[(7, "one")], End::Discarded("failed"))), ["one", "failed"]);
    assert_eq!(transcribed(&[(7, "one")], End::Turn(1, "one".into()))[1].turn, Some(1));
}

#[test]
fn a_stream_resumes_after_each_of_its_items() {
    let answer = || End::Completed(Some("é€".repeat(DELTA_BYTES_MAX / 2)));
    let items = transcribed(&[(7, "other")], answer());
    assert_eq!(items.len(), 6);
    for (index, item) in items.iter().enumerate().take(5) {
        let mut resumed = Transcript { cursor: Cursor::parse(&item.id).unwrap(), items: Vec::new() };
        resumed.close(mark(0), &closing(answer()), None);
        assert!(resumed.items == items[index + 1..], "after item {index}");
    }
}

fn saved(call: u64, text: &str) -> Entry {
    let source = Source { call, ..Source::default() };
    Entry::Answer { source, path: "task".into(), agent: "desk".into(), text: text.into() }
}

#[test]
fn each_call_of_a_task_is_a_step_of_its_own() {
    let mut transcript = Transcript::default();
    let piece = |call, text: &str| StreamPiece {
        dispatch: 3,
        run: 1,
        call,
        agent: "desk".into(),
        text: text.into(),
        ..StreamPiece::default()
    };
    let failed = StreamPiece { is_discarded: true, ..piece(3, "") };
    for piece in [piece(1, "It "), piece(2, "lost"), piece(3, "cut"), failed] {
        transcript.add_piece(StepId::default(), "task", &piece);
    }
    transcript.add_entry(mark(0), saved(1, "It ships."), None);
    // A budget or a lost worker takes back only what is not saved.
    let end = End::Discarded("restarted");
    let lost = Closing { step: StepId::default(), path: "task".into(), dispatch: None, is_agent: false, end };
    transcript.add_entry(mark(0), Entry::Closing(lost), None);
    let items = &transcript.items;
    assert_eq!(outline(items), ["It ", "lost", "cut", "failed", "ships.", "committed", "restarted"]);
    let steps: Vec<_> = items.iter().map(|item| item.step.clone().unwrap()).collect();
    assert_eq!(steps, [1, 2, 3, 3, 1, 1, 2].map(|call| format!("task/{call:012}")));
    let label = |item: &StreamItem| (item.agent.clone(), item.call.clone(), item.dispatch);
    assert_eq!(label(&items[0]), label(&items[4]));
    assert!(transcript.cursor.shown.is_empty());
}

#[test]
fn a_stream_resumes_between_the_entries_of_an_event() {
    let called = Entry::Fact(Box::new(StreamItem::new("tool_called", Some("task"))));
    let entries = [saved(1, &"x".repeat(DELTA_BYTES_MAX + 1)), called, saved(2, "y")];
    let items_after = |cursor: Cursor| {
        let skipped = if cursor.unfinished() > Seq(2) { entries.len() } else { cursor.taken };
        let mut transcript = Transcript { cursor, items: Vec::new() };
        for (index, entry) in entries.iter().enumerate().skip(skipped) {
            transcript.add_entry(mark((index + 1) % entries.len()), entry.clone(), None);
        }
        transcript.items
    };
    let items = items_after(Cursor::default());
    assert_eq!(items.len(), 6);
    for (index, item) in items.iter().enumerate() {
        assert!(items_after(Cursor::parse(&item.id).unwrap()) == items[index + 1..], "after item {index}");
    }
}
