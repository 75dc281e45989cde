//! The turns of a conversation that have begun and not ended, as a later turn is told of them.

use ids::{Seq, SessionId};
use machine::{EventData, Read, SessionRow, open_approvals, unfinished_turns};
use serde_json::{Value, json};
use workers::conversation::{ApprovalId, cut};

use crate::values::Values;

/// The tool with which a model withdraws an approval. The adapters of the SDKs offer it under the same name.
pub(crate) const WITHDRAW_TOOL: &str = "withdraw_approval";
/// Number of turns, and of approvals, that are listed.
const LISTED_MAX: usize = 16;
/// Larger inputs and values are left out.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// How much of each a model reads.
const TOLD_BYTES_MAX: usize = 1 << 10;
/// Number of a session's last events in which its decision is looked for.
const LOOKBACK: u64 = 32;

/// An approval that an earlier turn waits for.
pub(crate) struct Waiting {
    pub(crate) id: ApprovalId,
    /// Of the turn, also if one of its descendants asks.
    input: Value,
    prompt: String,
    value: Value,
}

/// What the other turns of a conversation wait for.
#[derive(Default)]
pub(crate) struct WaitingTurns {
    pub(crate) approvals: Vec<Waiting>,
    /// The inputs of those that only wait for the conversation, and the decisions that they have got.
    decided: Vec<(Value, String)>,
}

fn small(view: &impl Read, stored: Option<machine::Value>) -> Value {
    let stored = stored.filter(|stored| machine::value_len(stored) <= VALUE_BYTES_MAX);
    stored.and_then(|stored| serde_json::from_slice(&view.content(&stored)?).ok()).unwrap_or_default()
}

/// The prompt and the value of an approval.
fn shown(view: &impl Read, ApprovalId { session, step, question }: ApprovalId) -> Option<(String, Value)> {
    if let Some(seq) = question {
        let EventData::WaitOpened(wait) = view.event(session, seq)?.data else { return None };
        return Some((wait.title, small(view, wait.value)));
    }
    let definition = view.definition(view.session(session)?.definition)?;
    let values = Values::new(view, session, &definition);
    let tool = values.call_around(step).ok().flatten().map(|(_, tool, _)| format!("the tool {tool}"));
    let value = values.within(VALUE_BYTES_MAX).output(values.to_approve(step)).unwrap_or_default();
    Some((tool.unwrap_or_else(|| format!("the step {}", values.path(step))), value))
}

impl WaitingTurns {
    /// For the session that has the conversation.
    pub(crate) fn read(view: &impl Read, session: &SessionRow) -> Self {
        let mut turns = Self::default();
        let others =
            session.conversation().map(|name| unfinished_turns(view, &session.tenant, name, LISTED_MAX));
        for id in others.unwrap_or_default() {
            turns.add(view, id);
        }
        turns.approvals.truncate(LISTED_MAX);
        turns
    }

    fn add(&mut self, view: &impl Read, session: SessionId) {
        let Some(row) = view.session(session) else { return };
        let Some(definition) = view.definition(row.definition) else { return };
        let input = small(view, view.value(session, Seq(0)));
        let open = open_approvals(view, session, &definition);
        if open.is_empty() {
            let last = (row.next_seq.0.saturating_sub(LOOKBACK)..row.next_seq.0).rev();
            let decision =
                last.filter_map(|seq| view.event(session, Seq(seq))).find_map(|event| match event.data {
                    EventData::ApprovalDecided { decision, .. } => Some(decision),
                    _ => None,
                });
            self.decided.push((input.clone(), decision.unwrap_or_default()));
        }
        for (session, step, question) in open.into_iter().take(LISTED_MAX) {
            let id = ApprovalId { session, step, question };
            let Some((prompt, value)) = shown(view, id) else { continue };
            self.approvals.push(Waiting { id, input: input.clone(), prompt, value });
        }
    }

    /// What a model reads before the new message; `None` if no turn waits.
    pub(crate) fn note(&self) -> Option<String> {
        let told = |value: &Value| cut(&value.to_string(), TOLD_BYTES_MAX);
        let waiting = (1_usize..).zip(&self.approvals).map(|(number, Waiting { input, prompt, value, .. })| {
            format!(
                "[The earlier message {} is not answered yet. It waits for a person's approval number {number}: {} {}. \
                 Only if the user takes that request back, call {WITHDRAW_TOOL}.]",
                told(input),
                cut(prompt, TOLD_BYTES_MAX),
                told(value)
            )
        });
        let decided = self.decided.iter().map(|(input, decision)| {
            let what = match decision.as_str() {
                "approve" | "edit" => "has been approved, and is carried out after this message",
                "reject" => "has been rejected or withdrawn",
                _ => "no longer waits for approval",
            };
            format!("[The earlier message {} is not answered yet. Its request {what}.]", told(input))
        });
        Some(waiting.chain(decided).collect::<Vec<_>>().join("\n")).filter(|note| !note.is_empty())
    }

    /// The fields of a turn's first result.
    pub(crate) fn fields(&self) -> Value {
        let waiting = self.approvals.iter().map(|Waiting { id, input, prompt, value }| {
            let (id, session) = (id.to_string(), id.session.to_string());
            json!({"id": id, "session": session, "input": input, "prompt": prompt, "value": value})
        });
        json!({"waiting": waiting.collect::<Vec<_>>(), "waiting_note": self.note()})
    }
}
