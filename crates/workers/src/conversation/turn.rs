//! The beginning and the end of a task that takes a turn in a conversation.

use consensus::Group;
use ids::{Seq, SessionId, StepId};
use machine::{
    ConversationRow, EventData, Exchange, Failure, FailureClass, Key, Notes, Part, Pause, Read, Reply,
    Resolution, Row, SavedResult, SessionRow, StepDetail, read_conversation, read_notes,
};
use offload::offload;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use workflow::{ConversationSettings, OnOverflow};

use super::{
    Question, Summary, UsedTool, Window, late_note,
    omissions::{Kind, Omissions},
    refusal::{is_overflow, is_refusal},
    reruns::{Reruns, deferral},
    tokens,
};

/// The name of a turn's first result, by which the SDKs know a turn.
pub(crate) const OPENING: &str = "conversation:begin";
/// Maximum size of the exchanges that a worker is sent, in bytes. A framework's messages may have pictures.
const HISTORY_BYTES_MAX: u64 = 16 << 20;
/// What an exchange of a framework counts at least, so that the default context has 32 of them. Frameworks and vendors'
/// clients convert every message for every call, which would make a long chat several times as costly as a short one.
const FRAMEWORK_TOKENS_MIN: u64 = 3_125;
/// Number of exchanges that are read at once.
const EXCHANGES_PER_SCAN: usize = 64;

/// Which exchanges are the history of a turn. It is stored as the input of the first result.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pin {
    name: String,
    /// Of the conversation; 0 if it had not begun.
    id: u64,
    from: u64,
    until: u64,
    /// The size of those exchanges.
    bytes: u64,
    /// Whether the turn's summary is to replace the conversation's.
    has_new_summary: bool,
    settings: ConversationSettings,
    /// The number of the session's next event when the turn began.
    #[serde(default)]
    since: u64,
}

/// What a worker says of its turn, in the part of the kind [`Part::TURN`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ending {
    /// By default, the input of the session.
    prompt: Option<Value>,
    /// By default, the task's own parts that are calls of tools.
    tools: Option<Vec<UsedTool>>,
    /// Names the framework that can read `messages`.
    format: Option<String>,
    messages: Value,
    set: Map<String, Value>,
    remove: Vec<String>,
    summary: Option<String>,
}

fn parsed<T: DeserializeOwned>(view: &impl Read, stored: &machine::Value) -> Option<T> {
    offload(machine::value_len(stored), || serde_json::from_slice(&view.content(stored)?).ok())
}

/// A string as it is, and any other value as JSON.
fn plain(value: Value) -> String {
    if let Value::String(text) = value { text } else { value.to_string() }
}

/// The first result of a turn in the conversation with this name and row. `fields` is an object with what it says
/// about the turns that wait, and `since` the session's next event.
///
/// # Errors
///
/// The conversation takes no further message, or has just been deleted.
pub fn opening(
    view: &impl Read,
    (name, row): (&str, ConversationRow),
    settings: ConversationSettings,
    mut fields: Value,
    since: Seq,
) -> Result<SavedResult, Failure> {
    let failure =
        |class, code: &str, what: &str| Failure::new(class, code, format!("conversation {name:?} {what}"));
    if row.bytes >= settings.bytes_max {
        let what = "has reached its size: delete it, or raise `conversation.size`";
        return Err(failure(FailureClass::Permanent, "conversation_full", what));
    }
    let window = Window::read(view, &row, settings.context_tokens, HISTORY_BYTES_MAX);
    let window = window.ok_or_else(|| {
        failure(FailureClass::Transient, "conversation_deleted", "was deleted while it was read")
    })?;
    if window.is_trimmed && settings.on_overflow == OnOverflow::Fail {
        let what = "exceeds its context: delete it, raise `context_tokens`, or set `on_overflow: trim`";
        return Err(failure(FailureClass::Permanent, "context_exceeded", what));
    }
    let (until, bytes) = (row.exchanges + 1, window.exchanges.iter().map(Exchange::bytes).sum());
    let from = until - window.exchanges.len() as u64;
    let summary = Summary::read(view, &row, from, settings.context_tokens);
    let state = read_notes(view, row.id).state.and_then(|state| parsed::<Map<String, Value>>(view, &state));
    fields["name"] = name.into();
    fields["state"] = state.unwrap_or_default().into();
    fields["summary"] = summary.text().into();
    fields["summary_note"] = summary.message().into();
    fields["summary_prompt"] = summary.prompt().into();
    let pin = Pin {
        name: name.into(),
        id: row.id,
        from,
        until,
        bytes,
        has_new_summary: summary.is_outdated(),
        settings,
        since: since.0,
    };
    let part = Part {
        kind: Part::CONVERSATION.into(),
        input: Some(json!(pin).to_string().into()),
        ..Part::default()
    };
    Ok(SavedResult { name: OPENING.into(), result: Ok(fields.to_string().into()), part: Some(part.into()) })
}

impl Pin {
    /// That of a result with these details, if it is the first of a turn.
    pub(crate) fn of(part: Option<&Part>) -> Option<Self> {
        let part = part.filter(|part| part.kind == Part::CONVERSATION)?;
        serde_json::from_slice(part.input.as_ref()?).ok()
    }

    /// About how much [`Pin::add_history`] adds.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.bytes.min(HISTORY_BYTES_MAX)).unwrap_or_default()
    }

    /// Adds the field `exchanges` to the first result of a turn. It is empty once the conversation has been deleted.
    pub(crate) fn add_history(
        &self,
        view: &impl Read,
        task: (SessionId, StepId),
        mut result: String,
    ) -> String {
        let mut exchanges = Vec::new();
        if let Some(Reruns { omissions, .. }) = self.reruns(view, task) {
            exchanges = offload(self.bytes(), || self.exchanges(view, &omissions)).unwrap_or_default();
            if omissions.has(Kind::Summary, self.from)
                && let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(&result)
            {
                fields.insert("summary_note".to_owned(), Value::Null);
                result = Value::Object(fields).to_string();
            }
        }
        match result.strip_suffix('}') {
            Some(fields) => format!(r#"{fields},"exchanges":[{}]}}"#, exchanges.join(",")),
            None => result,
        }
    }

    /// `None` if the turn has no history.
    fn reruns(&self, view: &impl Read, (session, step): (SessionId, StepId)) -> Option<Reruns> {
        // An imported session may name any conversation, also one of another tenant.
        read_conversation(view, &view.session(session)?.tenant, &self.name)
            .filter(|row| row.id == self.id)?;
        Reruns::read(view, (session, step, self.since), (self.id, self.from.max(1)..self.until))
    }

    fn exchanges(&self, view: &impl Read, omissions: &Omissions) -> Option<Vec<String>> {
        let text = |value: &machine::Value| String::from_utf8(view.content(value)?.into()).ok();
        let (mut exchanges, mut bytes, mut next) = (Vec::new(), 0, self.from.max(1));
        while next < self.until {
            let [from, to] = [next, self.until].map(|number| Key::Exchange(self.id, number));
            let rows = Some(view.scan(&from, &to, EXCHANGES_PER_SCAN)).filter(|rows| !rows.is_empty())?;
            next += rows.len() as u64;
            for (key, row) in rows {
                let (Key::Exchange(_, number), Row::Exchange(row)) = (key, row) else { return None };
                if omissions.has(Kind::Exchange, number) {
                    continue;
                }
                bytes += row.exchange.bytes();
                if bytes > HISTORY_BYTES_MAX {
                    return None;
                }
                let (mut question, answer) = (text(&row.exchange.question)?, text(&row.exchange.answer)?);
                if omissions.has(Kind::Details, number) {
                    let words = serde_json::from_str::<Question>(&question).ok()?.text();
                    question = json!({"prompt": words}).to_string();
                }
                exchanges.push(format!(r#"{{"question":{question},"answer":{answer}}}"#));
            }
        }
        Some(exchanges)
    }
}

/// Makes the resolution that completes a turn add its exchange as well, and one with a refusal of its
/// history run it again. `None` if the rows cannot be read.
pub fn add_exchange(
    group: &Group,
    session: SessionId,
    step: StepId,
    resolution: Resolution,
) -> Option<Resolution> {
    let view = group.latest();
    let turn = || view.session(session).filter(|row| row.conversation().is_some());
    let changed = match &resolution {
        Resolution::Completed(output) => turn().and_then(|row| reply(&view, (session, &row), step, output)),
        Resolution::Failed { failure, random, .. } if is_refusal(failure) => {
            turn().and_then(|_| rerun(&view, (session, step), failure, *random))
        }
        _ => return Some(resolution),
    };
    view.check().ok()?;
    Some(changed.unwrap_or(resolution))
}

/// `None` if the task takes no turn, or if less history is no remedy.
fn rerun(view: &impl Read, task: (SessionId, StepId), refusal: &Failure, random: u16) -> Option<Resolution> {
    let first = results(view, task.0, task.1, &[Part::CONVERSATION]).pop()?;
    let pin = Pin::of(first.part.as_deref())?;
    let must_fail = pin.settings.on_overflow == OnOverflow::Fail && is_overflow(refusal);
    (!must_fail && pin.reruns(view, task)?.has_next).then(|| deferral(refusal, random))
}

/// The results that a task has saved with parts of these kinds, newest first.
pub fn results(view: &impl Read, session: SessionId, step: StepId, kinds: &[&str]) -> Vec<SavedResult> {
    let (mut results, mut next) = (Vec::new(), None);
    if let Some(StepDetail::Saved { last, .. }) = view.step(session, step).map(|row| row.detail) {
        next = Some(last);
    }
    while let Some(event) = next.and_then(|seq| view.event(session, seq)) {
        next = match event.data {
            EventData::ResultSaved { previous, saved } => {
                if saved.part.as_ref().is_some_and(|part| kinds.contains(&part.kind.as_str())) {
                    results.push(saved);
                }
                previous
            }
            EventData::TaskResumed { previous, .. } => Some(previous),
            EventData::TaskSuspended { previous, .. } | EventData::TaskWaiting { previous, .. } => previous,
            _ => None,
        };
    }
    results
}

fn has_kind(saved: &SavedResult, kind: &str) -> bool {
    saved.part.as_ref().is_some_and(|part| part.kind == kind)
}

/// The calls of tools that the handler itself has made, oldest first.
fn own_calls(view: &impl Read, results: &[SavedResult]) -> Vec<UsedTool> {
    let calls =
        results.iter().rev().filter(|saved| has_kind(saved, Part::TOOL) && !saved.name.contains("#/"));
    let call = |saved: &SavedResult| {
        let input = saved.part.as_ref().and_then(|part| part.input.as_ref());
        UsedTool {
            name: saved.name.split(['#', ':']).next().unwrap_or_default().to_owned(),
            arguments: input
                .map_or_else(|| "{}".to_owned(), |input| String::from_utf8_lossy(input).into_owned()),
            result: match &saved.result {
                Ok(output) => parsed(view, output).map(plain).unwrap_or_default(),
                Err(failure) => format!("Error: {}", failure.message),
            },
        }
    };
    calls.map(call).collect()
}

/// `None` if the task takes no turn.
fn reply(
    view: &impl Read,
    (id, session): (SessionId, &SessionRow),
    step: StepId,
    output: &machine::Value,
) -> Option<Resolution> {
    let results = results(view, id, step, &[Part::CONVERSATION, Part::TURN, Part::TOOL]);
    let first = results.last()?;
    let pin = Pin::of(first.part.as_deref())?;
    let ending =
        results.iter().find(|saved| has_kind(saved, Part::TURN)).and_then(|saved| saved.result.as_ref().ok());
    let Some(ending) =
        ending.map_or_else(|| Some(Ending::default()), |ending| parsed::<Ending>(view, ending))
    else {
        let message = "the part of the kind `turn` does not describe a turn".to_owned();
        let failure = Failure::new(FailureClass::Permanent, "malformed_output", message);
        return Some(Resolution::Failed { failure, random: 0, pause: Pause::default() });
    };
    let row = read_conversation(view, &session.tenant, session.conversation()?).unwrap_or_default();

    let mut notes = Notes::default();
    if !ending.set.is_empty() || !ending.remove.is_empty() {
        // Only the keys that it has changed, because a retry may complete a turn long after it has read the state.
        let stored = read_notes(view, row.id).state;
        let mut state: Map<String, Value> = stored.and_then(|state| parsed(view, &state)).unwrap_or_default();
        state.retain(|key, _| !ending.remove.contains(key));
        state.extend(ending.set);
        notes.state = Some(Value::Object(state).to_string().into());
    }
    if pin.has_new_summary {
        let given =
            || Some(plain(parsed::<Value>(view, first.result.as_ref().ok()?)?.get_mut("summary")?.take()));
        let summary = ending.summary.filter(|summary| !summary.trim().is_empty()).or_else(given);
        notes.summary = summary.as_deref().map(Summary::to_store);
    }

    let input = || parsed::<Value>(view, &view.value(id, Seq(0))?);
    let prompt = ending.prompt.or_else(input).map(plain).unwrap_or_default();
    let answer = parsed(view, output).map(plain).unwrap_or_default();
    let mut tools = ending.tools.unwrap_or_else(|| own_calls(view, &results));
    let size = |tools: &[UsedTool]| tools.iter().map(UsedTool::bytes).sum::<usize>();
    let whole = size(&tools);
    UsedTool::fit(&mut tools, pin.settings.context_tokens);
    let said = prompt.len() + answer.len();
    let tokens = match ending.format {
        // A framework's own messages have the whole results.
        Some(_) => tokens(said + whole).max(FRAMEWORK_TOKENS_MIN.min(pin.settings.context_tokens / 32)),
        None => tokens(said + size(&tools)),
    };
    let omitted =
        pin.reruns(view, (id, step)).map(|reruns| reruns.omissions).filter(|omitted| !omitted.is_empty());
    let exchange = offload(said + whole, || {
        let note = late_note(view, &row, (id, session));
        let mut question = json!({"prompt": prompt, "files": null, "tools": tools, "note": note});
        if let Some(omitted) = omitted {
            question["omitted"] = json!(omitted);
        }
        if let Some(format) = ending.format {
            question["format"] = format.into();
            question["messages"] = ending.messages;
        }
        Exchange { question: question.to_string().into(), answer: json!(answer).to_string().into(), tokens }
    });
    let (conversation, context_from, retention_ms) = (pin.id, pin.from, pin.settings.retention_ms);
    let reply = Reply { output: output.clone(), exchange, conversation, context_from, retention_ms, notes };
    Some(Resolution::Replied(Box::new(reply)))
}
