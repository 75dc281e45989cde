//! Messages and files on their way to a model, and what can be read of a call afterwards.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ids::Digest;
use proto::api::{ListSessionCallsRequest, session_service_client::SessionServiceClient};
use providers::simulated::{Options, Rule};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tonic::transport::Channel;

use crate::{
    command_line::{run, text},
    fixture::Fixture,
};

/// Runs a workflow with one step until it has this status.
async fn session(node: &Fixture, step: Value, input: &Value, status: &str) -> (String, Value) {
    let id = node.start_inline(&json!({"name": "w", "steps": [step]}), input).await;
    let session = node.until(&id, &["completed", "failed"]).await;
    assert_eq!(session["status"], status, "{session}");
    (id, session)
}

async fn calls(node: &Fixture, id: &str, query: &str) -> Vec<Value> {
    let (_, page) = node.get(&format!("/v1/sessions/{id}/calls{query}")).await;
    page["calls"].as_array().unwrap_or_else(|| panic!("{page}")).clone()
}

async fn fork(node: &Fixture, id: &str) -> String {
    let (_, forked) = node.post(&format!("/v1/sessions/{id}/fork"), &json!({})).await;
    forked["id"].as_str().unwrap_or_else(|| panic!("{forked}")).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_shows_its_messages_and_files_to_the_first_model_that_reads_them() {
    let vendor =
        providers::simulated::serve(crate::fixture::any_port(), Options::default(), vec![]).await.unwrap();
    let extra = format!(
        "[providers.p]\nwire = 'anthropic'\nbase_url = '{}'\nmodels.plain.pdfs = false\n",
        vendor.base_url()
    );
    let roles = "reader = ['p/plain', 'p/reader']\nplain = ['p/plain']\n";
    let node = Fixture::with_table("roles", roles, &extra, &[]).await;
    let pdf = b"%PDF-1.7 \xff\x00".repeat(5_000);
    let file = json!({"media_type": "application/pdf", "base64": STANDARD.encode(&pdf)});
    let chat = json!([{"role": "user", "content": "Hi."}, {"role": "assistant", "content": "Hello."}]);
    let input = json!({"chat": chat, "file": file});
    let step = |role: &str| {
        json!({"id": "a", "agent": {"role": role,
        "messages": "input.chat", "files": "input.file"}})
    };

    let (id, read) = session(&node, step("reader"), &input, "completed").await;
    let digest = Digest(Sha256::digest(&pdf).into());
    let received = format!("Hi.\n[application/pdf, {} bytes, sha256 {digest}]", pdf.len());
    assert!(read["output"].as_str().unwrap().contains(&received), "{read}");
    let call = calls(&node, &id, "").await.remove(0);
    assert_eq!(
        (&call["models"][0]["error"]["code"], &call["models"][1]["model"]),
        (&json!("unsupported_file"), &json!("reader"))
    );
    assert_eq!(call["request"]["messages"], chat);
    assert!(call["request"]["files"]["base64"].as_str().unwrap().contains("bytes left out"));
    assert!(calls(&node, &id, "?full=true").await[0]["request"]["files"] == file);

    assert_eq!(session(&node, step("plain"), &input, "failed").await.1["error"]["code"], "unsupported_file");
    for (wrong, expected) in [
        (
            json!({"chat": [chat[0], {"role": "robot", "content": "x"}], "file": null}),
            "messages[1].role: expected",
        ),
        (json!({"chat": chat, "file": null}), "expected the user's message last"),
        (json!({"chat": chat, "file": [file, "https://example.invalid/a.pdf"]}), "files[1]: URLs"),
    ] {
        let (_, failed) = session(&node, step("reader"), &wrong, "failed").await;
        assert_eq!(failed["error"]["code"], "invalid_messages");
        assert!(failed["error"]["message"].as_str().unwrap().contains(expected), "{failed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_turn_and_attempt_can_be_read_and_the_request_is_stored_once() {
    let rules = vec![Rule { contains: "sent on Monday".into(), reply: "no JSON".into() }];
    let node = Fixture::with_vendor(Options::default(), rules, "").await;
    let tool = json!({"name": "orders", "description": "Finds.", "steps": [{"id": "r", "value": "'sent on Monday'"}]});
    let agent = json!({"role": "r", "system": "Be brief.", "prompt": "Where is {{ input.n }}?", "output": "json",
        "tools": [tool]});
    let step = json!({"id": "a", "agent": agent, "retry": {"max_attempts": 2}});
    let (id, _) = session(&node, step, &json!({"n": "7"}), "failed").await;

    let all = calls(&node, &id, "").await;
    let [turn, first, second] = &all[..] else { panic!("{all:?}") };
    assert_eq!(
        (&turn["request"]["system"], &turn["request"]["prompt"]),
        (&json!("Be brief."), &json!("Where is 7?"))
    );
    assert_eq!(turn["request"]["tools"][0]["name"], "orders");
    assert_eq!(
        turn["tool_calls"],
        json!([{"tool": "orders", "arguments": "{}", "result": "sent on Monday", "failed": false}])
    );
    for call in [first, second] {
        assert_eq!((&call["request"], &call["has_transcript"]), (&Value::Null, &json!(true)));
        assert_eq!(
            (&call["answer"], &call["error"]["code"]),
            (&json!("no JSON"), &json!("malformed_output"))
        );
    }
    assert!(
        first["correction"].is_null() && second["correction"].as_str().unwrap().contains("not valid JSON")
    );
    assert_eq!(calls(&node, &id, &format!("?from={}&limit=1", first["seq"])).await, all[1..2]);
    assert_eq!(calls(&node, &fork(&node, &id).await, "").await, all);

    let channel = Channel::from_shared(format!("http://{}", node.grpc)).unwrap().connect().await.unwrap();
    let mut client = SessionServiceClient::new(channel);
    let request = ListSessionCallsRequest { id: id.clone(), ..ListSessionCallsRequest::default() };
    let page = client.list_session_calls(request).await.unwrap().into_inner().json;
    assert_eq!(serde_json::from_str::<Value>(&page).unwrap(), json!({"calls": all, "next": null}));
    let shown = text(&run(&node, &["sessions", "calls", &id]));
    for expected in ["prompt: Where is 7?", "tool result: sent on Monday", "answer: no JSON", "attempt 2"] {
        assert!(shown.contains(expected), "{shown}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transcript_in_chunks_is_whole_also_in_a_fork() {
    let node = Fixture::start("").await;
    let step = json!({"id": "a", "agent": {"role": "r", "prompt": "{{ input.t }}".repeat(4)}});
    let lines = "a line\n".repeat(15_000);
    let (id, _) = session(&node, step, &json!({"t": lines}), "completed").await;
    for id in [fork(&node, &id).await, id] {
        assert!(calls(&node, &id, "?full=true").await[0]["request"]["prompt"] == lines.repeat(4));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_or_an_agent_turns_transcripts_off() {
    for (config, transcript) in [("[transcripts]\nenabled = false\n", true), ("", false)] {
        let node = Fixture::start(config).await;
        let step = json!({"id": "a", "agent": {"role": "r", "prompt": "Hi.", "transcript": transcript}});
        let (id, session) = session(&node, step, &json!({}), "completed").await;
        let call = calls(&node, &id, "").await.remove(0);
        assert_eq!((&call["has_transcript"], &call["request"]), (&json!(false), &Value::Null));
        assert_eq!(call["answer"], session["output"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn embeddings_count_for_their_session_and_in_the_metrics() {
    let node = Fixture::start("[memory]\nembed = 'v0/e'\n[prices.e]\ninput_usd = 10\noutput_usd = 0\n").await;
    let step = json!({"id": "a", "memory": {"namespace": "n", "search": "twelve bytes"}});
    let (id, session) = session(&node, step, &json!({}), "completed").await;
    assert_eq!((&session["usage"]["tokens_in"], &session["usage"]["cost_microusd"]), (&json!(3), &json!(30)));
    assert!(calls(&node, &id, "").await.is_empty());
    node.post("/v1/memory/n/records", &json!({"records": [{"content": "four"}]})).await;
    node.post("/v1/memory/n/search", &json!({"text": "four"})).await;
    let counted = async || {
        let metrics = node.request(reqwest::Method::GET, "/metrics").send().await.ok()?.text().await.ok()?;
        let total = "orchestra_model_embedding_cost_microusd_total{provider=\"v0\",model=\"e\"} 50\n";
        metrics.contains(total).then_some(())
    };
    testkit::wait_until("both searches and the record to be counted", crate::fixture::TIMEOUT, counted)
        .await
        .unwrap();
}
