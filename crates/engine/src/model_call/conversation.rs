//! An agent's part in a named conversation: which earlier exchanges its model is sent, and what it adds.
//!
//! The context begins at the same exchange for as long as it fits, and then loses its older half. Vendors cache the
//! beginning of a request, so a context that moved with every message would be paid in full each time.

use std::{collections::VecDeque, mem::take};

use bytes::Bytes;
use machine::{
    ConversationRow, Exchange, Failure, FailureClass, Feature, Notes, Read, Reply, Report, Resolution,
    SessionRow, limits,
};
use offload::offload;
use providers::{
    Answer, Caller, Content, Message, Request, Reuse, Role, SUMMARY_NOTE, SharedTurn, TRIMMED_NOTE_END,
    parse_files,
};
use serde_json::{Value, json};
use workers::conversation::{Question, Summary, UsedTool, Window, late_note, tokens};
use workflow::{ConversationSettings, OnOverflow};

use super::{
    omissions::{CONTEXT_EXCEEDED, History, Omissions, add_report, time_left},
    withdrawal::Withdrawals,
};
use crate::{
    job::Job,
    outcome::{check_value_len, permanent},
    values::whole_text,
    waiting_turns::WaitingTurns,
};

/// Maximum size of the exchanges in a context, in bytes. A picture has few tokens, however large it is.
const CONTEXT_BYTES_MAX: u64 = limits::LARGE_VALUE_BYTES_MAX as u64;

/// The conversation as one attempt sees it.
#[derive(Default)]
pub(super) struct Conversation {
    name: String,
    settings: ConversationSettings,
    /// The default if it has not begun.
    row: ConversationRow,
    /// The tokens of each exchange that the request has, oldest first. They are the last ones of the conversation, and
    /// two of the request's last messages each.
    sent: VecDeque<u64>,
    /// The user's new message, as it is stored.
    question: Bytes,
    /// The size of a text with as many tokens.
    question_billed: usize,
    /// Whether the shard has [`Feature::Turns`], without which the following stay empty.
    has_turns: bool,
    /// Whether the session is a trial, which adds nothing.
    is_trial: bool,
    summary: Summary,
    /// The hash of the summary that the request has.
    sent_summary: Option<u128>,
    /// The summary that a model has written after the answer.
    new_summary: Option<String>,
    /// Says that later messages were answered first.
    late_note: String,
    withdrawals: Withdrawals,
    /// The calls that have led to the answer.
    tools: Vec<UsedTool>,
    pub(super) omissions: Omissions,
}

/// Adds the earlier exchanges to a request, whose files have the JSON `files`. `None` if it is no longer needed.
pub(super) fn join(
    job: &Job,
    (role, settings): (&str, ConversationSettings),
    request: &mut Request,
    files: &str,
) -> Result<Option<Box<Conversation>>, Failure> {
    if request.prompt.trim().is_empty() && request.files.is_empty() {
        let message = "the user's message is empty: expected a `prompt` or `files`";
        return Err(permanent("invalid_messages", message.to_owned()));
    }
    // Not as a list of parts, so that a file has the text, and thus the chunks, of the value that it came from.
    let question: Bytes = offload(files.len() + request.prompt.len(), || {
        format!(r#"{{"prompt":{},"files":{files}}}"#, json!(request.prompt)).into()
    });
    check_value_len("the user's message", question.len())?;
    let question_billed =
        request.prompt.len() + request.files.iter().map(Content::billed_bytes).sum::<usize>();
    let joined = job.read(|rows| {
        let (name, row) = match find(rows.view, rows.session) {
            Ok(found) => found,
            Err(failure) => return Ok(Err(failure)),
        };
        let has_turns = rows.view.shard().has(Feature::Turns);
        let mut conversation = Box::new(Conversation {
            name,
            settings,
            row,
            question,
            question_billed,
            has_turns,
            is_trial: rows.session.trial().is_some(),
            omissions: Omissions::new(
                &job.context.services.router,
                role,
                &rows.values.omissions(rows.row.detail),
            ),
            ..Default::default()
        });
        if has_turns {
            conversation.late_note = late_note(rows.view, &row, (job.work.session, rows.session));
            conversation.withdrawals =
                Withdrawals::offer(&WaitingTurns::read(rows.view, rows.session), request);
        }
        let bytes = usize::try_from(row.bytes).unwrap_or(usize::MAX);
        let added = offload(bytes, || conversation.add_context(rows.view, request, |len| job.hold(len)));
        Ok(added.map(|has_room| has_room.then_some(conversation)))
    })?;
    Ok(joined.transpose()?.flatten())
}

/// The name and the row of a session's conversation.
fn find(view: &impl Read, session: &SessionRow) -> Result<(String, ConversationRow), Failure> {
    if session.conversation().is_none() && session.trial().is_none() {
        let message =
            "the session was not started in a conversation, as no fork or import is: start a new session";
        return Err(permanent("no_conversation", message.to_owned()));
    }
    let (name, row) = workers::trials::conversation_of(view, session);
    Ok((name.to_owned(), row))
}

impl Conversation {
    /// Returns `false`, and reads no text, unless `hold` accepts their size.
    fn add_context(
        &mut self,
        view: &impl Read,
        request: &mut Request,
        hold: impl FnOnce(usize) -> bool,
    ) -> Result<bool, Failure> {
        let bytes_max = self.settings.bytes_max;
        if self.row.bytes + self.question.len() as u64 > bytes_max {
            let message = format!(
                "conversation {:?} would exceed its size of {bytes_max} bytes: delete it, or raise `conversation.size`",
                self.name
            );
            return Err(permanent("conversation_full", message));
        }
        let context = self.context(view)?;
        // At most `CONTEXT_BYTES_MAX`.
        let bytes = usize::try_from(context.iter().map(Exchange::bytes).sum::<u64>()).unwrap_or_default();
        if !hold(bytes + self.question.len()) {
            return Ok(false);
        }
        if self.has_turns {
            let first = self.row.exchanges + 1 - context.len() as u64;
            self.summary = Summary::read(view, &self.row, first, self.settings.context_tokens);
            let text = self.summary.message();
            self.sent_summary = text.as_deref().map(|text| machine::hash(&[text]));
            let content = text.map(|text| vec![Content::Text(text)]);
            request.messages.extend(content.map(|content| Message { role: Role::User, content }));
        }
        for exchange in context.iter().rev() {
            let texts = view.content(&exchange.question).zip(view.content(&exchange.answer));
            let (question, answer) = texts.ok_or_else(|| self.deleted())?;
            let (messages, left_out) = messages(&question, &answer).map_err(|reason| {
                permanent(
                    "value_unavailable",
                    format!("conversation {:?} cannot be read: {reason}", self.name),
                )
            })?;
            request.messages.extend(messages);
            self.omissions.recall(&left_out);
            self.sent.push_back(exchange.tokens);
        }
        Ok(true)
    }

    /// The exchanges that the model is sent, newest first.
    fn context(&self, view: &impl Read) -> Result<Vec<Exchange>, Failure> {
        let tokens_max = self.settings.context_tokens;
        let window =
            Window::read(view, &self.row, tokens_max, CONTEXT_BYTES_MAX).ok_or_else(|| self.deleted())?;
        if window.is_trimmed && self.settings.on_overflow == OnOverflow::Fail {
            let message = format!(
                "conversation {:?} has more than {tokens_max} tokens or {CONTEXT_BYTES_MAX} bytes: delete it, raise \
                 `context_tokens`, or set `on_overflow: trim`",
                self.name
            );
            return Err(permanent(CONTEXT_EXCEEDED, message));
        }
        Ok(window.exchanges)
    }

    /// The rows are read one by one, so a deletion can come between them. The next attempt begins anew.
    fn deleted(&self) -> Failure {
        let message = format!("conversation {:?} was deleted while it was read", self.name);
        Failure::new(FailureClass::Transient, "conversation_deleted", message)
    }

    /// The number of the first exchange that the request has; of the new one, if it has none.
    fn first(&self) -> u64 {
        self.row.exchanges + 1 - self.sent.len() as u64
    }

    /// Asks the models of a role. While they find the request too long, asks again with half of the exchanges. If they
    /// withdraw an approval, does that and asks again.
    pub(super) async fn ask(
        &mut self,
        job: &Job,
        (role, mut request): (&str, Request),
        mut caller: Caller<'_>,
        reuse: Option<&Reuse>,
    ) -> Answer {
        let (mut earlier, mut was_asked) = (Report::default(), false);
        loop {
            let history =
                History { first: self.first(), exchanges: self.sent.len(), summary: self.sent_summary };
            let router = &job.context.services.router;
            let mut answer = self.omissions.ask(router, (role, &request, history), caller, reuse).await;
            let (report, left_out) = (&mut answer.report, self.left_out());
            report.calls.iter_mut().for_each(|call| call.adjustments.extend(left_out.clone()));
            caller.timeout = time_left(caller.timeout, report);
            add_report(report, 0, earlier);
            answer.asked |= was_asked;
            let may_halve = self.settings.on_overflow == OnOverflow::Trim && !self.sent.is_empty();
            match answer.result.as_ref().map(|completion| completion.tool_calls.as_ref()) {
                Err(failure) if failure.code == CONTEXT_EXCEEDED && may_halve => self.halve(&mut request),
                Ok(Some(turn)) if self.withdrawals.are_in(turn) => {
                    Box::pin(self.withdrawals.carry_out(job, turn, &mut request)).await;
                }
                Ok(None) if self.has_turns && !self.is_trial => {
                    self.tools = used_tools(&take(&mut request.turns), self.settings.context_tokens);
                    Box::pin(self.summarize(
                        job,
                        (role, &request.idempotency_key),
                        caller,
                        &mut answer.report,
                    ))
                    .await;
                    return answer;
                }
                _ => return answer,
            }
            (earlier, was_asked) = (answer.report, answer.asked);
        }
    }

    /// Has the summary written anew if exchanges were trimmed. That comes after the answer, because every turn of an
    /// agent with tools would repeat it. If it fails, the excerpts stay.
    async fn summarize(
        &mut self,
        job: &Job,
        (role, key): (&str, &str),
        caller: Caller<'_>,
        report: &mut Report,
    ) {
        let Some(prompt) = self.summary.prompt() else { return };
        let request = Request { prompt, idempotency_key: format!("{key}/s"), ..Request::default() };
        let router = &job.context.services.router;
        let mut answer = router.ask(role, request, Caller { on_delta: None, ..caller }, None).await;
        for call in &mut answer.report.calls {
            call.adjustments.push(SUMMARY_NOTE.to_owned());
        }
        // Readers take the last call for the one that has answered.
        let place = report.calls.len().saturating_sub(1);
        add_report(report, place, answer.report);
        self.new_summary =
            answer.result.ok().map(|completion| completion.text).filter(|text| !text.trim().is_empty());
    }

    /// Removes the oldest exchanges until half of the tokens are left. The last one goes only when it is alone.
    fn halve(&mut self, request: &mut Request) {
        // A vendor may refuse a key that it has seen with another body, or repeat its refusal.
        request.idempotency_key.push_str("/h");
        let (start, count) = (request.messages.len() - 2 * self.sent.len(), self.sent.len());
        let mut tokens: u64 = self.sent.iter().sum();
        let half = tokens / 2;
        while let Some(oldest) = self.sent.pop_front() {
            tokens -= oldest;
            if tokens <= half || self.sent.len() == 1 {
                break;
            }
        }
        let removed = request.messages.drain(start..start + 2 * (count - self.sent.len()));
        let mut texts = removed.map(|message| {
            let texts = message.content.into_iter().filter_map(|content| match content {
                Content::Text(text) => Some(text),
                Content::File(_) => None,
            });
            texts.collect::<Vec<_>>().join("\n")
        });
        while let Some((question, answer)) = texts.next().zip(texts.next()) {
            self.summary.add(&question, &answer);
        }
    }

    /// A sentence for the report, if the request lacks any exchange.
    fn left_out(&self) -> Option<String> {
        let (last, count) = (self.first() - 1, self.row.exchanges);
        (last > 0).then(|| format!("the first {last} of the conversation's {count}{TRIMMED_NOTE_END}"))
    }

    /// What a transcript has instead of the exchanges.
    pub(super) fn reference(&self) -> Value {
        json!({"name": self.name, "from": self.first(), "exchanges": self.sent.len()})
    }

    /// Makes the resolution that completes the step add the exchange as well. `text` is what the model wrote.
    pub(super) fn reply(&self, resolution: Resolution, text: &str) -> Resolution {
        let output = match resolution {
            Resolution::Completed(output) if !self.is_trial => output,
            other => return other,
        };
        let answer = offload(text.len(), || json!(text).to_string()).into();
        let tokens =
            tokens(self.question_billed + text.len() + self.tools.iter().map(UsedTool::bytes).sum::<usize>());
        let summary = self
            .summary
            .is_outdated()
            .then(|| self.new_summary.clone().unwrap_or_else(|| self.summary.text()));
        Resolution::Replied(Box::new(Reply {
            output,
            exchange: Exchange { question: self.stored_question(), answer, tokens },
            conversation: self.row.id,
            context_from: self.first(),
            retention_ms: self.settings.retention_ms,
            notes: Notes { state: None, summary: summary.as_deref().map(Summary::to_store) },
        }))
    }

    /// The user's message, with what has happened since.
    fn stored_question(&self) -> Bytes {
        let omissions = self.omissions.for_exchange().filter(|_| self.has_turns);
        if self.tools.is_empty() && self.late_note.is_empty() && omissions.is_none() {
            return self.question.clone();
        }
        let left_out = omissions.map(|stored| format!(r#","left_out":{stored}"#)).unwrap_or_default();
        let more = format!(r#","tools":{},"note":{}{left_out}}}"#, json!(self.tools), json!(self.late_note));
        let open = self.question.strip_suffix(b"}").unwrap_or_default();
        offload(open.len(), || [open, more.as_bytes()].concat()).into()
    }
}

fn used_tools(turns: &[SharedTurn], context_tokens: u64) -> Vec<UsedTool> {
    let calls = turns.iter().flat_map(|turn| turn.calls.iter().zip(&turn.results));
    let mut tools: Vec<_> = calls
        .map(|(call, result)| UsedTool {
            name: call.tool.clone(),
            arguments: call.arguments.clone(),
            result: whole_text(result),
        })
        .collect();
    UsedTool::fit(&mut tools, context_tokens);
    tools
}

/// The messages of a stored exchange, and its omissions. The user's has the parts that it had when it was new, in the
/// same order.
fn messages(question: &[u8], answer: &[u8]) -> Result<([Message; 2], Value), String> {
    let mut question: Question = serde_json::from_slice(question).map_err(|error| error.to_string())?;
    let mut content = parse_files(question.files.take()).map_err(|error| error.to_string())?;
    content.extend(Some(question.text()).filter(|text| !text.is_empty()).map(Content::Text));
    let answer: String = serde_json::from_slice(answer).map_err(|error| error.to_string())?;
    // A handler may return an empty text, which vendors refuse.
    let answer = if answer.trim().is_empty() { "[no answer]".to_owned() } else { answer };
    let messages = [
        Message { role: Role::User, content },
        Message { role: Role::Assistant, content: vec![Content::Text(answer)] },
    ];
    Ok((messages, question.left_out))
}

#[cfg(test)]
mod tests {
    use ids::{SessionId, Timestamp};
    use machine::{ExchangeRow, Key, MemoryTables, Row, Tables as _};

    use super::*;

    /// A conversation with a context of 100 tokens, whose exchanges have these. Those before `from` have no rows.
    fn joined(from: u64, tokens: &[u64]) -> (Conversation, Request) {
        let mut tables = MemoryTables::default();
        for (number, &tokens) in (from..).zip(tokens) {
            let question = json!({"prompt": number.to_string(), "files": null}).to_string().into();
            let exchange = Exchange { question, answer: "\"a\"".into(), tokens };
            let row = ExchangeRow {
                session: SessionId::default(),
                at: Timestamp(0),
                sent_at: Timestamp(0),
                exchange,
            };
            tables.put(Key::Exchange(1, number), Row::Exchange(Box::new(row)));
        }
        let exchanges = from - 1 + tokens.len() as u64;
        let mut conversation = Conversation {
            name: "c".into(),
            settings: ConversationSettings {
                context_tokens: 100,
                on_overflow: OnOverflow::Trim,
                retention_ms: 1,
                bytes_max: 1,
            },
            row: ConversationRow { id: 1, exchanges, context_from: from, ..ConversationRow::default() },
            ..Conversation::default()
        };
        let mut request = Request::default();
        conversation.add_context(&tables, &mut request, |_| true).unwrap();
        (conversation, request)
    }

    #[test]
    fn the_context_stays_until_it_is_full_and_then_loses_its_older_half() {
        let first = |from, tokens: &[u64]| joined(from, tokens).0.first();
        assert_eq!(first(1, &[]), 1);
        assert_eq!(first(1, &[20; 5]), 1);
        assert_eq!(first(1, &[20; 6]), 5);
        assert_eq!(first(1_000_000, &[20; 5]), 1_000_000);
        assert_eq!(first(1, &[20, 90]), 2);
        assert_eq!(first(1, &[20, 101]), 3);
    }

    #[test]
    fn halving_keeps_the_given_messages_and_ends_with_no_exchange() {
        let (mut conversation, mut request) = joined(1, &[10, 10, 10, 10, 10, 30]);
        let given = Message { role: Role::System, content: Vec::new() };
        request.messages.insert(0, given.clone());
        for first in [5_u64, 6] {
            conversation.halve(&mut request);
            assert_eq!(conversation.first(), first);
            assert_eq!(request.messages[1].content, [Content::Text(first.to_string())]);
        }
        conversation.halve(&mut request);
        assert_eq!((conversation.first(), request.messages), (7, vec![given]));
    }

    #[test]
    fn a_shorter_request_has_another_idempotency_key() {
        let (mut conversation, mut request) = joined(1, &[10; 4]);
        let mut keys = Vec::new();
        for _ in 0..3 {
            keys.push(request.idempotency_key.clone());
            conversation.halve(&mut request);
            assert!(!keys.contains(&request.idempotency_key), "{keys:?}");
        }
    }
}
