//! Pictures in the results of tools.

use std::sync::Arc;

use providers::{
    Content, ModelSettings, Provider as _, Request, Settings, ToolCall, ToolResult, Turn, Wire, parse_files,
};
use serde_json::{Value, json};

use crate::{
    tools::with_tool,
    wires::{Vendor, WIRES, always, failing, published, streamed},
};

const PNG: &str = "iVBORw0K";

fn with_pictures(pictures: &[&str]) -> Request {
    let turn = |base64: &&str| {
        let mut rest = parse_files(json!({"media_type": "image/png", "base64": base64})).unwrap();
        rest.push(Content::Text("after".into()));
        let call = ToolCall {
            id: "1".into(),
            tool: "orders".into(),
            arguments: "{}".into(),
            vendor_data: Value::Null,
        };
        let result = ToolResult { text: "before".into(), rest, failed: false };
        Turn { calls: vec![call], results: vec![result], ..Turn::default() }.into()
    };
    Request { turns: pictures.iter().map(turn).collect(), ..with_tool() }
}

#[tokio::test]
async fn a_picture_goes_where_the_vendor_takes_it() {
    for (wire, pointer) in [
        (Wire::OpenAi, "/messages/4/content/1/image_url/url"),
        (Wire::Responses, "/input/2/output/1/image_url"),
        (Wire::Anthropic, "/messages/2/content/0/content/1/source/data"),
        (Wire::Gemini, "/contents/2/parts/0/functionResponse/parts/0/inlineData/data"),
        (Wire::Ollama, "/messages/3/images/0"),
    ] {
        let vendor = always(published(wire).0).await;
        vendor.ask(wire, &with_pictures(&[PNG])).await.unwrap();
        let body = vendor.seen(0).body;
        let (picture, all) = (body.pointer(pointer).and_then(Value::as_str), body.to_string());
        assert!(picture.is_some_and(|data| data.ends_with(PNG)), "{wire:?}: {body}");
        assert!(all.contains("before") && all.contains("after"), "{wire:?}: {body}");
    }
}

#[tokio::test]
async fn a_model_that_cannot_see_gets_a_note() {
    for wire in WIRES {
        let (vendor, asked) = (always(published(wire).0).await, with_pictures(&[PNG]));
        let blind = ModelSettings { refuses_pictures: true, ..ModelSettings::default() };
        let settings = Settings { models: [(asked.model.clone(), blind)].into(), ..Settings::default() };
        vendor.provider(wire).with_settings(settings).complete(&asked).await.unwrap();
        let body = vendor.seen(0).body.to_string();
        assert!(!body.contains(PNG) && body.contains("image/png is left out"), "{wire:?}: {body}");
    }
}

#[tokio::test]
async fn refused_pictures_are_left_out_the_older_ones_first() {
    const BAD: &str = "QkFEQkFE";
    for (status, pictures, keeps_one) in [(400, [BAD, PNG], true), (413, [PNG, BAD], false)] {
        let script = move |_: usize, body: &Value| {
            if body.to_string().contains(BAD) {
                return failing(status, "no");
            }
            streamed(published(Wire::OpenAi).0, false)
        };
        let vendor = Vendor::start(Arc::new(script)).await;
        let completion = vendor.ask(Wire::OpenAi, &with_pictures(&pictures)).await.unwrap();
        assert!(matches!(&completion.adjustments[..], [note] if note.contains("left out")), "{completion:?}");
        assert_eq!(vendor.bodies().pop().unwrap().to_string().contains(PNG), keeps_one);
    }
}
