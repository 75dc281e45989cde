//! Halves of a surrogate pair, which gateways send when they cut texts by UTF-16 units.

use parking_lot::Mutex;
use providers::{Delta, Provider as _, Wire};
use serde_json::json;

use crate::{
    tools::with_tool,
    wires::{WIRES, always, events, published, request},
};

#[tokio::test]
async fn halves_in_two_chunks_are_joined_and_others_replaced() {
    for wire in WIRES {
        let cut = |piece: &String| {
            let whole = piece.replace("\"Hello, world\"", r#""\udf89a\ud83c\udf89b""#);
            whole.replace("\"Hello, \"", r#""\udf89a\ud83c""#).replace("\"world\"", r#""\udf89b""#)
        };
        let provider = always(published(wire).0.iter().map(cut).collect()).await.provider(wire);
        let (asked, streamed) = (request(), Mutex::new(String::new()));
        let on_delta = |delta: Delta<'_>| {
            if let Delta::Text(text) = delta {
                streamed.lock().push_str(text);
            }
        };
        let completion = provider.complete_streaming(&asked, None, Some(&on_delta), None).await.unwrap();
        assert_eq!(completion.text, "\u{FFFD}a🎉b", "{wire:?}");
        assert_eq!(*streamed.lock(), completion.text, "{wire:?}");
    }
}

#[tokio::test]
async fn halves_in_the_arguments_of_interleaved_calls_are_joined() {
    let piece = |index: u8, name: &str, arguments: &str| {
        let call = json!({"index": index, "function": {"name": name, "arguments": arguments}});
        json!({"choices": [{"delta": {"tool_calls": [call]}}]})
    };
    let pieces = events(&[
        piece(0, "orders", r#"{"id":"HIGH"#),
        piece(1, "orders", r#"{"id":"\ud83c"}"#),
        piece(0, "", r#"LOW"}"#),
        json!({"choices": [{"finish_reason": "tool_calls"}]}),
    ]);
    let pieces = pieces.iter().map(|piece| piece.replace("HIGH", r"\ud83c").replace("LOW", r"\udf89"));
    let completion = always(pieces.collect()).await.ask(Wire::OpenAi, &with_tool()).await.unwrap();
    let calls = completion.tool_calls.unwrap().calls;
    assert_eq!([&calls[0].arguments, &calls[1].arguments], ["{\"id\":\"🎉\"}", "{\"id\":\"\u{FFFD}\"}"]);
}
