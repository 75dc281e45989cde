//! Earlier messages, files, effort, prompt caching and the settings of models, as each vendor receives them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::{http::StatusCode, response::IntoResponse as _};
use providers::{
    Effort, Header, HttpOptions, HttpProvider, ModelSettings, PromptCache, PromptCacheTtl, Provider as _,
    Redactor, Request, Secret, Settings, Wire, parse_files, parse_messages,
};
use serde_json::{Value, json};

use crate::{
    tools::with_tool,
    wires::{Vendor, WIRES, always, published, request, streamed},
};

const PNG: &str = "iVBORw0K";
const PDF: &str = "JVBERi0x";

fn file(media_type: &str, base64: &str) -> Value {
    json!({"media_type": media_type, "base64": base64, "name": "terms"})
}

fn with_files(files: Value) -> Request {
    Request { files: parse_files(files).unwrap(), ..request() }
}

fn of_model(model: ModelSettings) -> Settings {
    Settings { models: BTreeMap::from([(request().model, model)]), ..Settings::default() }
}

/// The body that a vendor receives.
async fn sent(wire: Wire, settings: Settings, request: &Request) -> Value {
    let vendor = always(published(wire).0).await;
    vendor.provider(wire).with_settings(settings).complete(request).await.unwrap();
    vendor.seen(0).body
}

fn messages(body: &Value) -> Vec<Value> {
    let all = ["messages", "input", "contents"].iter().find_map(|name| body[name].as_array()).unwrap();
    all.iter().filter(|message| message["role"] != "system").cloned().collect()
}

#[tokio::test]
async fn earlier_messages_alternate_and_precede_the_prompt_on_every_wire() {
    let said = |role: &str, text: &str| json!({"role": role, "content": text});
    let earlier = json!([
        said("system", "Be kind."),
        said("user", "Hi."),
        said("assistant", "Hello."),
        said("user", "So.")
    ]);
    let messages_only =
        Request { messages: parse_messages(earlier).unwrap(), prompt: String::new(), ..request() };
    let with_prompt = Request { prompt: "Say it.".into(), ..messages_only.clone() };
    for wire in WIRES {
        for (request, last) in [(&messages_only, "So."), (&with_prompt, "So.\n\nSay it.")] {
            let body = sent(wire, Settings::default(), request).await;
            let expected =
                [("user", "Hi."), ("assistant", "Hello."), ("user", last)].map(|(role, text)| match wire {
                    Wire::Gemini => {
                        json!({"role": role.replace("assistant", "model"), "parts": [{"text": text}]})
                    }
                    _ => said(role, text),
                });
            assert_eq!(messages(&body), expected, "{wire:?}");
            assert!(body.to_string().contains(r"Be brief.\n\nBe kind."), "{wire:?}: {body}");
        }
    }
}

#[tokio::test]
async fn pictures_and_pdfs_have_the_form_of_each_wire() {
    let (png, pdf) = (format!("data:image/png;base64,{PNG}"), format!("data:application/pdf;base64,{PDF}"));
    let source = |kind: &str, data: &str| json!({"type": "base64", "media_type": kind, "data": data});
    let both = with_files(json!([file("image/png", PNG), file("application/pdf", PDF)]));
    for (wire, field, expected) in [
        (
            Wire::OpenAi,
            "content",
            json!([{"type": "image_url", "image_url": {"url": png}},
                {"type": "file", "file": {"filename": "terms.pdf", "file_data": pdf}},
                {"type": "text", "text": "Say it."}]),
        ),
        (
            Wire::Responses,
            "content",
            json!([{"type": "input_image", "image_url": png, "detail": "auto"},
                {"type": "input_file", "filename": "terms.pdf", "file_data": pdf},
                {"type": "input_text", "text": "Say it."}]),
        ),
        (
            Wire::Anthropic,
            "content",
            json!([{"type": "image", "source": source("image/png", PNG)},
                {"type": "document", "source": source("application/pdf", PDF), "title": "terms"},
                {"type": "text", "text": "Say it."}]),
        ),
        (
            Wire::Gemini,
            "parts",
            json!([{"inlineData": {"mimeType": "image/png", "data": PNG}},
                {"inlineData": {"mimeType": "application/pdf", "data": PDF}}, {"text": "Say it."}]),
        ),
    ] {
        assert_eq!(messages(&sent(wire, Settings::default(), &both).await)[0][field], expected, "{wire:?}");
    }
    let for_ollama = with_files(json!([file("image/png", PNG), file("text/plain", "QUJD")]));
    let expected =
        json!({"role": "user", "content": "<file name=\"terms\">\nABC\n</file>\n\nSay it.", "images": [PNG]});
    assert_eq!(messages(&sent(Wire::Ollama, Settings::default(), &for_ollama).await), [expected]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_request_arrives_whole_with_its_length() {
    let base64 = "QUJD".repeat(256 << 10);
    let large = Request { prompt: "é".repeat(200 << 10), ..with_files(file("application/pdf", &base64)) };
    let vendor = always(published(Wire::Gemini).0).await;
    vendor.ask(Wire::Gemini, &large).await.unwrap();
    let seen = vendor.seen(0);
    let parts = &seen.body["contents"][0]["parts"];
    assert!(parts[0]["inlineData"]["data"] == base64 && parts[1]["text"] == large.prompt);
    assert!(seen.headers.contains_key("content-length") && !seen.headers.contains_key("transfer-encoding"));
}

#[tokio::test]
async fn a_file_that_a_model_cannot_read_is_refused_without_a_call() {
    let blind = of_model(ModelSettings { refuses_pictures: true, ..ModelSettings::default() });
    for (wire, settings, media_type, reason) in [
        (Wire::Ollama, Settings::default(), "application/pdf", "the wire format ollama"),
        (Wire::Gemini, Settings::default(), "image/gif", "the wire format gemini"),
        (Wire::OpenAi, blind, "image/png", "pictures = false"),
    ] {
        let vendor = always(published(wire).0).await;
        let provider = vendor.provider(wire).with_settings(settings);
        let error = provider.complete(&with_files(file(media_type, PNG))).await.unwrap_err();
        assert_eq!((error.code, error.class), ("unsupported_file", machine::FailureClass::Permanent));
        assert!(error.message.contains(media_type) && error.message.contains(reason), "{error}");
        assert!(vendor.bodies().is_empty());
    }
}

#[tokio::test]
async fn effort_reaches_every_wire_and_a_step_overrules_its_model() {
    for (wire, pointer, levels) in [
        (Wire::OpenAi, "/reasoning_effort", ["low", "high"]),
        (Wire::Responses, "/reasoning/effort", ["low", "high"]),
        (Wire::Anthropic, "/output_config/effort", ["low", "high"]),
        (Wire::Gemini, "/generationConfig/thinkingConfig/thinkingLevel", ["LOW", "HIGH"]),
        (Wire::Ollama, "/think", ["low", "high"]),
    ] {
        for (effort, level) in [None, Some(Effort::High)].into_iter().zip(levels) {
            let settings = of_model(ModelSettings { effort: Some(Effort::Low), ..ModelSettings::default() });
            let body = sent(wire, settings, &Request { effort, ..request() }).await;
            assert_eq!(body.pointer(pointer), Some(&json!(level)), "{wire:?}: {body}");
        }
    }
}

#[tokio::test]
async fn a_refused_level_of_effort_becomes_a_budget_or_is_left_out() {
    for (wire, message, pointer, expected) in [
        (
            Wire::Anthropic,
            "adaptive thinking is not supported",
            "/thinking/budget_tokens",
            Some(json!(2_048)),
        ),
        (
            Wire::Gemini,
            "Thinking level is not supported for this model.",
            "/generationConfig/thinkingConfig",
            Some(json!({"thinkingBudget": 2_048})),
        ),
        (Wire::Ollama, "think value \"low\" is not supported for this model", "/think", Some(json!(true))),
        (Wire::OpenAi, "Unrecognized request argument supplied: reasoning_effort", "/reasoning_effort", None),
    ] {
        let script = move |number: usize, _: &Value| match number {
            1 => {
                (StatusCode::BAD_REQUEST, json!({"error": {"message": message}}).to_string()).into_response()
            }
            _ => streamed(published(wire).0, false),
        };
        let vendor = Vendor::start(Arc::new(script)).await;
        let asked = Request { effort: Some(Effort::Low), max_tokens: 0, ..request() };
        let completion = vendor.ask(wire, &asked).await.unwrap();
        assert!(matches!(&completion.adjustments[..], [note] if note.contains("effort")), "{completion:?}");
        assert_eq!(vendor.seen(1).body.pointer(pointer), expected.as_ref(), "{wire:?}");
    }
}

#[tokio::test]
async fn anthropic_is_asked_to_cache_what_will_be_sent_again() {
    const PLACES: [&str; 5] = ["/tools/0", "/system/0", "/messages/0/content/0", "/messages/1/content/0", ""];
    // In so few words that the fixed count of the answer shows no cut.
    let long = "paragraph ".repeat(250);
    let single = Request { system: long.clone(), ..with_files(file("application/pdf", PDF)) };
    let earlier = json!([{"role": "user", "content": "Hi."}, {"role": "assistant", "content": "Hello."}]);
    let chat = Request { system: long.clone(), messages: parse_messages(earlier).unwrap(), ..request() };
    let mut agent = Request { tools: with_tool().tools, ..chat.clone() };
    agent.tools[0].description = long;
    for (prompt_cache, request, expected) in [
        (PromptCache::Auto, &single, [false; 5]),
        (PromptCache::Always, &single, [false, true, true, false, false]),
        (PromptCache::Auto, &chat, [false, true, false, true, false]),
        (PromptCache::Auto, &agent, [true, true, false, true, true]),
        (PromptCache::Off, &agent, [false; 5]),
    ] {
        let settings =
            Settings { prompt_cache, prompt_cache_ttl: PromptCacheTtl::Hour, ..Settings::default() };
        let body = sent(Wire::Anthropic, settings, request).await;
        let mark = json!({"type": "ephemeral", "ttl": "1h"});
        let marked = PLACES.map(|place| body.pointer(&format!("{place}/cache_control")) == Some(&mark));
        assert_eq!(marked, expected, "{prompt_cache:?}: {body}");
    }
}

#[tokio::test]
async fn azure_gets_its_key_header_and_a_model_its_own_fields_and_headers() {
    let vendor = always(published(Wire::OpenAi).0).await;
    let (base, _) = vendor.url.split_once("/base").unwrap();
    let timeout = Duration::from_secs(30);
    let options = HttpOptions {
        wire: Wire::OpenAi,
        base_url: format!("{base}/openai/deployments/{{model}}?api-version=2024-10-21"),
        // Any variables that are set.
        api_key: Some(Secret::from_env("PATH")),
        connect_timeout: timeout,
        first_token_timeout: timeout,
        idle_timeout: timeout,
        simulated: false,
    };
    let team = |name: &str| ("x-team".to_owned(), Header::Text(name.to_owned()));
    let model = ModelSettings {
        body: json!({"top_p": 0.5}).as_object().unwrap().clone(),
        headers: BTreeMap::from([
            team("own"),
            ("x-pass".into(), Header::Secret(Secret::from_env("CARGO_MANIFEST_DIR"))),
        ]),
        ..ModelSettings::default()
    };
    let settings = Settings {
        key_header: Some("api-key".into()),
        headers: BTreeMap::from([team("all")]),
        models: BTreeMap::from([("mine".to_owned(), model)]),
        ..Settings::default()
    };
    let (redactor, body) = (Redactor::default(), json!({"top_p": 1}).as_object().unwrap().clone());
    let provider =
        HttpProvider::new(options, redactor.clone()).unwrap().with_body(body).with_settings(settings);
    let secret = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    assert_eq!(redactor.redact(&format!("{secret} 2024-10-21")), "[redacted] 2024-10-21");
    for (number, (model, team, top_p)) in
        [("mine", "own", 0.5), ("other", "all", 1.0)].into_iter().enumerate()
    {
        provider.complete(&Request { model: model.into(), ..request() }).await.unwrap();
        let seen = vendor.seen(number);
        assert_eq!(
            seen.uri.to_string(),
            format!("/openai/deployments/{model}/chat/completions?api-version=2024-10-21")
        );
        assert!(seen.headers.contains_key("api-key") && !seen.headers.contains_key("authorization"));
        let teams: Vec<&str> =
            seen.headers.get_all("x-team").iter().map(|team| team.to_str().unwrap()).collect();
        assert_eq!(teams, [team]);
        assert_eq!(
            (seen.headers.contains_key("x-pass"), seen.body["top_p"].as_f64()),
            (model == "mine", Some(top_p))
        );
    }
}
