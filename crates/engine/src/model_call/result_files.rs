//! Goes on without the files in the results of tools if a vendor blocks them.
//!
//! A provider does that by itself for a request that is merely refused. It sends none again that a filter has blocked
//! or that was billed, because each of those needs its own entry in the report.

use machine::Call;
use providers::{Answer, Caller, Request, Reuse, Router, blames_content};

use super::omissions::{CONTEXT_EXCEEDED, add_report, is_refused, time_left};

/// Asks the models of a role. If they block the request, notes replace the files of earlier results, and then all.
pub(super) async fn ask(
    router: &Router,
    (role, request): (&str, Request),
    caller: Caller<'_>,
    reuse: Option<&Reuse>,
) -> Answer {
    let copy = request.turns.iter().any(|turn| turn.has_files()).then(|| Box::new(request.clone()));
    let answer = router.ask(role, request, caller, reuse).await;
    match copy.filter(|_| is_blocked(&answer)) {
        Some(request) => Box::pin(ask_without(router, (role, request), caller, answer)).await,
        None => answer,
    }
}

async fn ask_without(
    router: &Router,
    (role, mut request): (&str, Box<Request>),
    caller: Caller<'_>,
    mut answer: Answer,
) -> Answer {
    let count = request.turns.len();
    for (turns, which) in [(count - 1, "earlier results"), (count, "the results of tools")] {
        if !is_blocked(&answer) || !request.turns[..turns].iter().any(|turn| turn.has_files()) {
            continue;
        }
        request.turns[..turns]
            .iter_mut()
            .filter(|turn| turn.has_files())
            .for_each(|turn| turn.to_mut().leave_out_files());
        // A vendor may refuse a key that it has seen with another body, or repeat its refusal.
        request.idempotency_key.push_str("/f");
        let caller = Caller { timeout: time_left(caller.timeout, &answer.report), ..caller };
        let mut next = router.ask(role, Request::clone(&request), caller, None).await;
        for call in &mut next.report.calls {
            call.adjustments.push(format!("the request was blocked: the files in {which} were left out"));
        }
        add_report(&mut next.report, 0, answer.report);
        next.asked |= answer.asked;
        answer = next;
    }
    answer
}

fn is_blocked(answer: &Answer) -> bool {
    let is_block = |call: &Call| {
        let code = call.failure.as_ref().map_or("", |failure| failure.code.as_str());
        let is_billed = call.charge.is_some_and(|charge| charge.usage.tokens_in > 0);
        code == "answer_withheld" || is_billed && blames_content(code) && code != CONTEXT_EXCEEDED
    };
    is_refused(answer) && answer.report.calls.iter().any(is_block)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use providers::{CallError, CallFuture, Completion, Provider, ToolResult, Turn, Usage, parse_files};
    use serde_json::json;

    use super::*;
    use crate::fixture::router_of;

    /// Fails with its code for any JPEG. Otherwise it answers with the number of turns that have files.
    struct Filter(&'static str);

    impl Provider for Filter {
        fn complete<'a>(&'a self, request: &'a Request) -> CallFuture<'a> {
            let mut files =
                request.turns.iter().flat_map(|turn| &turn.results).flat_map(|result| &result.rest);
            let result = if files.any(|file| *file == picture("image/jpeg")) {
                let usage = (self.0 != "answer_withheld").then(|| Usage { tokens_in: 9, ..Usage::default() });
                Err(CallError { usage, ..CallError::permanent(self.0, "no") })
            } else {
                let text = request.turns.iter().filter(|turn| turn.has_files()).count().to_string();
                Ok(Completion { text, ..Completion::default() })
            };
            Box::pin(std::future::ready(result))
        }
    }

    fn picture(media_type: &str) -> providers::Content {
        let base64 = if media_type == "image/png" { "iVBORw0K" } else { "/9j/4AAQ" };
        parse_files(json!({"media_type": media_type, "base64": base64})).unwrap().remove(0)
    }

    #[tokio::test]
    async fn blocked_pictures_give_way_to_notes_the_older_ones_first() {
        for code in ["answer_withheld", "model_refused", "refused"] {
            let router = router_of(Arc::new(Filter(code)));
            for (pictures, shown, calls) in
                [(["image/jpeg", "image/png"], "1", 2), (["image/png", "image/jpeg"], "0", 3)]
            {
                let turns = pictures.map(|media_type| {
                    let result = ToolResult { rest: vec![picture(media_type)], ..ToolResult::default() };
                    Turn { results: vec![result], ..Turn::default() }.into()
                });
                let request = Request { turns: turns.into(), ..Request::default() };
                let answer = Box::pin(ask(&router, ("default", request), Caller::default(), None)).await;
                assert_eq!((answer.result.unwrap().text.as_str(), answer.report.calls.len()), (shown, calls));
                assert!(answer.report.calls[calls - 1].adjustments[0].contains("left out"), "{code}");
            }
        }
    }
}
