//! Agent memory: records that outlive the sessions that write them.

use std::process::{Command, Output, Stdio};

use proto::api::{self, memory_service_client::MemoryServiceClient};
use providers::simulated::Outage;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use testkit::{RedisServer, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

async fn run(node: &Fixture, memory: Value, input: &Value) -> Value {
    let workflow = json!({"name": "memory", "steps": [{"id": "use", "memory": memory}]});
    let id = node.start_inline(&workflow, input).await;
    node.until(&id, &["completed", "failed"]).await
}

fn keys(found: &Value) -> Vec<&str> {
    found.as_array().unwrap().iter().map(|record| record["key"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_remember_what_earlier_ones_wrote() {
    let node = Fixture::start("").await;
    let write = json!({"namespace": "customer-{{ input.customer }}", "write": "{{ input.fact }}",
        "key": "{{ input.key }}", "metadata": "{'from': session.id, 'words': size(input.fact)}", "importance": 0.25});
    for (customer, key, fact) in [
        ("ann", "faq/delivery", "Parcels to Norway take four days."),
        ("ann", "faq/returns", "Returns are free within thirty days."),
        ("ann", "color", "The favorite color is green."),
        ("bob", "faq/delivery", "Parcels to Chile take two weeks."),
    ] {
        let written =
            run(&node, write.clone(), &json!({"customer": customer, "key": key, "fact": fact})).await;
        assert_eq!(written["output"], json!({"key": key}), "{written}");
        assert_eq!(written["steps"][0]["kind"], "memory");
    }
    let node = node.killed_and_restarted().await;

    let search = json!({"namespace": "customer-ann", "search": "{{ input }}"});
    let found = run(&node, search, &json!("How many days do parcels take?")).await["output"].clone();
    assert_eq!(keys(&found), ["faq/delivery", "faq/returns"], "{found}");
    assert_eq!(found[0]["content"], "Parcels to Norway take four days.");
    assert_eq!((&found[0]["metadata"]["words"], &found[0]["importance"]), (&json!(33), &json!(0.25)));
    let newest = json!({"namespace": "customer-ann", "search": "", "prefix": "faq/", "limit": 1});
    assert_eq!(keys(&run(&node, newest, &json!(null)).await["output"]), ["faq/returns"]);

    let one = |operation: &str| json!({"namespace": "customer-ann", operation: "color"});
    let read = run(&node, one("read"), &json!(null)).await;
    assert_eq!(read["output"]["content"], "The favorite color is green.", "{read}");
    run(&node, one("delete"), &json!(null)).await;
    let read = run(&node, one("read"), &json!(null)).await;
    assert_eq!((&read["status"], &read["output"]), (&json!("completed"), &json!(null)), "{read}");

    let failed = run(&node, json!({"namespace": "{{ input }}", "read": "x"}), &json!("no name")).await;
    assert_eq!(failed["error"]["code"], "invalid_memory", "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_belong_to_their_tenant_and_records_expire() {
    let (mut node, tokens) = Fixture::with_tenants().await;
    node.set_token(Some(&tokens[0]));
    let put = |body: Value| node.request(Method::PUT, "/v1/memory/n").json(&body);
    let (status, namespace) = node.send(put(json!({"short_term_ms": 1, "long_term_ms": 3_600_000}))).await;
    assert_eq!((status, &namespace["long_term_ms"]), (StatusCode::OK, &json!(3_600_000)), "{namespace}");
    let records = json!({"records": [{"key": "gone", "content": "x"}, 
        {"key": "kept", "content": "x", "importance": 0.7},
        {"content": "x", "long_term": true, "reason": "user_correction", "ttl_ms": 60_000}]});
    let (_, written) = node.post("/v1/memory/n/records", &records).await;
    let expired = wait_until("a record to expire", TIMEOUT, async || {
        let (_, page) = node.get("/v1/memory/n/records").await;
        (page["records"].as_array()?.len() == 2).then_some(page)
    });
    let page = expired.await.unwrap();
    let mut expected = [written["keys"][1].as_str().unwrap(), written["keys"][2].as_str().unwrap()];
    expected.sort_unstable();
    assert_eq!(keys(&page["records"]), expected);
    let (_, first) = node.get("/v1/memory/n/records?limit=1").await;
    let (_, second) =
        node.get(&format!("/v1/memory/n/records?cursor={}", first["next_cursor"].as_str().unwrap())).await;
    assert_eq!(first["records"][0], page["records"][0]);
    assert_eq!((&second["records"], &second["next_cursor"]), (&json!([page["records"][1]]), &json!(null)));

    node.set_token(Some(&tokens[1]));
    assert_eq!(node.get("/v1/memory").await.1, json!({"namespaces": [], "next_cursor": null}));
    assert_eq!(node.get("/v1/memory/n/record?key=kept").await.0, StatusCode::NOT_FOUND);
    assert_eq!(node.post("/v1/memory/n/search", &json!({"text": "x"})).await.1["records"], json!([]));
    node.set_token(Some(&tokens[0]));
    assert_eq!(node.get("/v1/memory").await.1["namespaces"][0]["records"], 2);
    assert_eq!(node.send(node.request(Method::DELETE, "/v1/memory/n")).await.0, StatusCode::OK);
    assert_eq!(node.get("/v1/memory/n").await.0, StatusCode::NOT_FOUND);

    for (path, body, expected) in [
        (
            "/v1/memory/a%20b/records",
            json!({"records": [{"content": "x"}]}),
            "namespace: expected a letter or digit",
        ),
        (
            "/v1/memory/n/records",
            json!({"records": [{"key": "", "content": "x"}]}),
            "key: expected 1 to 256 bytes",
        ),
        ("/v1/memory/n/records", json!({"records": [{"content": "x".repeat(65_537)}]}), "limit of 65536"),
        ("/v1/memory/n/records", json!({"records": [{"content": "x", "importance": 2}]}), "expected 0 to 1"),
        ("/v1/memory/n/search", json!({"limit": 0}), "limit: expected 1 to 100"),
    ] {
        let (status, problem) = node.post(path, &body).await;
        let detail = problem["detail"].as_str().unwrap_or_default();
        assert!(status.is_client_error() && detail.contains(expected), "{status} {problem}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_can_be_moved_to_another_namespace() {
    let node = Fixture::start("").await;
    let url = node.node.url();
    let command = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.args(args).env("ORCHESTRA_URL", &url).current_dir(node.directory());
        command
    };
    let ok = |output: Output| {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let orchestra = |args: &[&str]| ok(command(args).output().unwrap());
    for (key, content) in [("capital/norway", "Oslo"), ("capital/chile", "Santiago")] {
        assert_eq!(
            orchestra(&["memory", "put", "a", content, "--key", key, "--ttl", "2h"]),
            format!("{key}\n")
        );
    }
    std::fs::write(node.directory().join("records.jsonl"), orchestra(&["memory", "export", "a"])).unwrap();
    let written = orchestra(&["memory", "import", "b", "records.jsonl"]);
    assert_eq!(written, "2 records written, 0 expired\n");
    assert_eq!(orchestra(&["memory", "get", "b", "capital/norway"]), "Oslo\n");
    let found = orchestra(&["memory", "search", "b", "santiago", "--output", "json"]);
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(
        (keys(&found["records"]), &found["records"][0]["score"]),
        (vec!["capital/chile"], &json!(1.0))
    );
    assert!(found["records"][0]["expires_at"].is_string(), "{found}");
    orchestra(&["memory", "delete", "b", "capital/norway"]);
    let missing = command(&["memory", "get", "b", "capital/norway"]).stderr(Stdio::piped()).output().unwrap();
    assert!(String::from_utf8_lossy(&missing.stderr).contains("there is no record"), "{missing:?}");
    orchestra(&["memory", "delete", "b", "--all"]);
    assert!(!orchestra(&["memory", "list"]).contains("b "));
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_follow_the_settings_of_the_namespace_and_of_the_step() {
    let node = Fixture::start("").await;
    let put = |body: Value| node.request(Method::PUT, "/v1/memory/n").json(&body);
    let (_, namespace) = node.send(put(json!({"preset": "working", "limit": 2}))).await;
    let settings = ["short_term_ms", "long_term_ms", "half_life_ms", "limit"].map(|name| &namespace[name]);
    assert_eq!(
        settings,
        [&json!(7_200_000), &json!(28_800_000), &json!(7_200_000), &json!(2)],
        "{namespace}"
    );
    let record = |key: &str, content: &str, lang: &str| json!({"key": key, "content": content, "metadata": {"lang": lang}});
    let records = json!({"records": [record("a", "red apple", "en"), record("b", "red brick", "en"),
        record("c", "red brick", "de"), record("d", "red car", "en")]});
    node.post("/v1/memory/n/records", &records).await;
    let search = |more: Value| {
        let mut memory = json!({"namespace": "n", "search": "red"});
        memory.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        memory
    };
    let found = run(&node, search(json!({})), &json!(null)).await;
    assert_eq!(keys(&found["output"]), ["d", "c"]);
    let narrow = json!({"metadata": "{'lang': input}", "context": "{{ 'bricks and a brick' }}", "limit": 3,
        "half_life": "1h"});
    let found = run(&node, search(narrow), &json!("en")).await;
    assert_eq!(keys(&found["output"]), ["b", "d", "a"], "{found}");
    let failed = run(&node, search(json!({"metadata": "input"})), &json!("en")).await;
    assert_eq!(
        failed["error"]["message"], "step use: metadata: expected a mapping, found \"en\"",
        "{failed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_change_only_if_they_have_the_expected_version() {
    let node = Fixture::start("").await;
    let write = async |content: &str, version: u64| {
        let record = json!({"key": "k", "content": content, "if_version": version});
        node.post("/v1/memory/n/records", &json!({"records": [record]})).await
    };
    assert_eq!(write("first", 0).await.0, StatusCode::OK);
    let (status, problem) = write("second", 0).await;
    let found = node.get("/v1/memory/n/record?key=k").await.1;
    assert_eq!((status, &found["content"]), (StatusCode::CONFLICT, &json!("first")), "{problem}");
    let version = found["version"].as_u64().unwrap();
    assert_eq!(problem["detail"], format!("record \"k\" has version {version}"));
    assert_eq!(write("second", version).await.0, StatusCode::OK);
    let delete =
        |version| node.request(Method::DELETE, &format!("/v1/memory/n/record?key=k&if_version={version}"));
    assert_eq!(node.send(delete(version)).await.0, StatusCode::CONFLICT);
    let version = node.get("/v1/memory/n/record?key=k").await.1["version"].as_u64().unwrap();
    assert_eq!(node.send(delete(version)).await.0, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn namespaces_can_be_copied_and_watched() {
    let node = Fixture::start("").await;
    for page in 0..3 {
        let records: Vec<Value> =
            (0..50).map(|number| json!({"key": format!("{page}/{number}"), "content": "same"})).collect();
        node.post("/v1/memory/a/records", &json!({"records": records})).await;
    }
    let all = async |name: &str| node.get(&format!("/v1/memory/{name}/records?limit=100")).await.1;
    let original = all("a").await;
    let copy = async || node.post("/v1/memory/a/copy", &json!({"to": "b"})).await;
    let (status, copied) = copy().await;
    assert_eq!((status, &copied["records"]), (StatusCode::OK, &json!(150)), "{copied}");
    let without_version = |mut page: Value| {
        for record in page["records"].as_array_mut().unwrap() {
            record["version"].take();
        }
        page
    };
    let records = all("b").await;
    assert_eq!(without_version(records.clone()), without_version(original), "with their ages");
    let (status, problem) = copy().await;
    assert!(status == StatusCode::CONFLICT && problem["detail"].as_str().unwrap().contains("exists"));

    let changes = async |query: &str| node.get(&format!("/v1/memory/b/changes?{query}")).await.1;
    let next = changes("").await["next"].as_u64().unwrap();
    let (first, removed) = (format!("after={}", next - 150), json!([{"key": "0/0", "record": null}]));
    assert_eq!(changes(&first).await["changes"][0], json!({"key": "0/0", "record": records["records"][0]}));
    let (waiting, remove) = (format!("after={next}&wait_ms=20000"), "/v1/memory/b/record?key=0/0");
    let (found, _) = tokio::join!(changes(&waiting), node.send(node.request(Method::DELETE, remove)));
    assert_eq!(found, json!({"changes": removed, "next": next + 1, "complete": true}));
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_the_same_over_grpc() {
    let node = Fixture::start("").await;
    let channel = tonic::transport::Channel::from_shared(format!("http://{}", node.grpc)).unwrap();
    let mut client = MemoryServiceClient::new(channel.connect().await.unwrap());
    let namespace = || "n".to_owned();
    let settings = api::MemorySettings { preset: "episodic".into(), limit: Some(1), ..Default::default() };
    let configure = api::ConfigureNamespaceRequest { name: namespace(), settings: Some(settings) };
    let configured = client.configure_namespace(configure).await.unwrap().into_inner().settings.unwrap();
    assert_eq!((configured.short_term_ms, configured.limit), (Some(86_400_000), Some(1)));
    let record = |key: &str, content: &str| api::NewRecord {
        key: key.into(),
        content: content.into(),
        metadata_json: r#"{"lang": "en"}"#.into(),
        importance: 0.5,
        reason: "user_correction".into(),
        ..Default::default()
    };
    let records = vec![record("a", "green tea"), record("b", "black tea"), record("", "coffee")];
    let write = api::WriteRecordsRequest { namespace: namespace(), records: records.clone() };
    let keys = client.write_records(write).await.unwrap().into_inner().keys;
    assert_eq!((keys.len(), keys[0].as_str(), keys[2].len()), (3, "a", 32), "{keys:?}");

    let read = api::GetRecordRequest { namespace: namespace(), key: "a".into() };
    let read = client.get_record(read).await.unwrap().into_inner();
    let (_, over_http) = node.get("/v1/memory/n/record?key=a").await;
    assert_eq!(read.metadata_json, over_http["metadata"].to_string());
    assert_eq!(Some(read.version), over_http["version"].as_u64());
    let shown = (read.content.as_str(), read.importance, read.expires_at.as_str(), read.score);
    assert_eq!(shown, ("green tea", 0.5, over_http["expires_at"].as_str().unwrap(), None));
    let search = |metadata: &str| api::SearchRecordsRequest {
        namespace: namespace(),
        text: "green tea".into(),
        metadata_json: metadata.into(),
        ..Default::default()
    };
    let found = client.search_records(search(r#"{"lang": "en"}"#)).await.unwrap().into_inner().records;
    let found: Vec<_> = found.iter().map(|record| (record.key.as_str(), record.score)).collect();
    assert_eq!(found, [("a", Some(1.0))], "the limit is that of the namespace");
    let page = api::ListRecordsRequest { namespace: namespace(), limit: 2, ..Default::default() };
    let page = client.list_records(page).await.unwrap().into_inner();
    assert_eq!((page.records.len(), page.next_cursor.is_empty()), (2, false));

    let delete = |key: &str, if_version| api::DeleteRecordRequest {
        namespace: namespace(),
        key: key.into(),
        if_version,
    };
    let refused = client.delete_record(delete("a", Some(7))).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "{refused:?}");
    client.delete_record(delete("a", Some(read.version))).await.unwrap();
    let changes =
        api::ListChangesRequest { namespace: namespace(), after: Some(read.version + 1), wait_ms: 0 };
    let changes = client.list_changes(changes).await.unwrap().into_inner();
    let changed: Vec<_> =
        changes.changes.iter().map(|change| (change.key.as_str(), change.record.is_some())).collect();
    assert_eq!((changed, changes.next), (vec![(keys[2].as_str(), true), ("a", false)], read.version + 3));
    let usage = api::GetUsageRequest { namespace: namespace(), by: "hour".into() };
    let usage = client.get_usage(usage).await.unwrap().into_inner().periods;
    let sum = |count: fn(&api::get_usage_response::Period) -> u64| usage.iter().map(count).sum::<u64>();
    assert_eq!((sum(|of| of.written), sum(|of| of.deleted), usage.last().unwrap().records), (3, 1, 2));
    let (_, by_day) = node.get("/v1/memory/n/usage").await;
    assert_eq!(by_day["usage"].as_array().unwrap().last().unwrap()["records"], 2, "{by_day}");

    let copy = api::CopyNamespaceRequest { name: namespace(), to: "m".into() };
    assert_eq!(client.copy_namespace(copy).await.unwrap().into_inner().records, 2);
    client.delete_namespace(api::DeleteNamespaceRequest { name: namespace() }).await.unwrap();
    let left = client.list_namespaces(api::ListNamespacesRequest::default()).await.unwrap().into_inner();
    assert_eq!(
        left.namespaces.iter().map(|of| (of.name.as_str(), of.records)).collect::<Vec<_>>(),
        [("m", 2)]
    );

    // What is not valid names the field and what is expected.
    let mut refusal =
        async |request: api::SearchRecordsRequest| client.search_records(request).await.unwrap_err();
    let not_an_object = refusal(search("[1]")).await;
    assert_eq!(not_an_object.message(), "metadata_json: expected a JSON object");
    let too_many = refusal(api::SearchRecordsRequest { limit: Some(0), ..search("") }).await;
    assert_eq!(too_many.message(), "limit: expected 1 to 100, found 0");
    let reason = vec![api::NewRecord { reason: "because".into(), ..record("a", "x") }];
    let refused =
        client.write_records(api::WriteRecordsRequest { namespace: namespace(), records: reason }).await;
    let message = refused.unwrap_err().message().to_owned();
    assert!(
        message.starts_with("reason: unknown variant `because`, expected one of `user_correction`"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_with_large_records_end_early() {
    let node = Fixture::start("").await;
    let content = "word ".repeat(12_000);
    for page in 0..3 {
        let record = |number| json!({"key": format!("{page}/{number:02}"), "content": content});
        let records: Vec<Value> = (0..15).map(record).collect();
        let (status, written) = node.post("/v1/memory/n/records", &json!({"records": records})).await;
        assert_eq!(status, StatusCode::OK, "{written}");
    }
    let (_, first) = node.get("/v1/memory/n/records?limit=100").await;
    let cursor = first["next_cursor"].as_str().unwrap();
    let (_, second) = node.get(&format!("/v1/memory/n/records?limit=100&cursor={cursor}")).await;
    let len = |page: &Value, name: &str| page[name].as_array().unwrap().len();
    assert_eq!((len(&first, "records"), len(&second, "records")), (35, 10));
    assert_eq!(second["next_cursor"], Value::Null);
    let (_, first) = node.get("/v1/memory/n/changes?after=0").await;
    let (_, second) = node.get(&format!("/v1/memory/n/changes?after={}", first["next"])).await;
    assert_eq!((len(&first, "changes"), len(&second, "changes")), (35, 10));
    let (_, found) = node.post("/v1/memory/n/search", &json!({"text": "word", "limit": 100})).await;
    assert_eq!(len(&found, "records"), 35);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_holder_of_a_lock_runs_its_command() {
    let node = Fixture::start("").await;
    let locked = |options: &[&str], script: &str| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_orchestra"));
        command.args(["lock", "deploy"]).args(options).args(["--", "sh", "-c", script]);
        command.env("ORCHESTRA_URL", node.node.url()).current_dir(node.directory()).kill_on_drop(true);
        command
    };
    // Two at the same time would lose an update.
    let count =
        "n=$(cat n || echo 0); sleep 0.1; echo $((n + 1)) > n; echo $ORCHESTRA_LOCK_TOKEN >> tokens; exit 7";
    let commands = (0..4).map(|_| async { locked(&[], count).status().await.unwrap().code() });
    assert_eq!(futures_util::future::join_all(commands).await, [Some(7); 4]);
    let read = |name: &str| std::fs::read_to_string(node.directory().join(name)).unwrap_or_default();
    assert_eq!(read("n"), "4\n");
    let tokens: Vec<u64> = read("tokens").lines().map(|token| token.parse().unwrap()).collect();
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");

    // A holder that dies loses the lock, but not at once, and its command does not outlive it.
    let until_test_ends = "echo $$ > held; while test -e held; do sleep 0.1; done";
    let mut holder = locked(&["--ttl", "10s"], until_test_ends).spawn().unwrap();
    let held = async || node.directory().join("held").exists().then_some(());
    wait_until("the lock to be held", TIMEOUT, held).await.unwrap();
    let refused = locked(&["--wait", "0s"], "true").output().await.unwrap();
    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && errors.contains("somebody else has the lock"), "{errors}");
    holder.kill().await.unwrap();
    let is_alone = "! grep -qsv ') Z ' /proc/$(cat held)/stat";
    assert!(locked(&["--wait", "1m"], is_alone).status().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_by_meaning_fall_back_to_words() {
    let node = Fixture::start("[memory]\nembed = \"v0/m\"\n").await;
    let records =
        [("a", "The shipment takes four days."), ("b", "Ships sail."), ("c", "The color is green.")];
    let records = records.map(|(key, content)| json!({"key": key, "content": content}));
    node.post("/v1/memory/n/records", &json!({"records": records})).await;
    let search =
        async || node.post("/v1/memory/n/search", &json!({"text": "shipments", "min_score": 0.1})).await.1;
    // The first search waits for the vectors of the records, but not for ever.
    let by_meaning = wait_until("a search by meaning", TIMEOUT, async || {
        let found = search().await;
        (keys(&found["records"]) == ["a", "b"]).then_some(found)
    });
    assert_eq!(by_meaning.await.unwrap()["degraded"], json!(null));
    let embedded = async || {
        let counts = reqwest::get(format!("http://{}/counts", node.vendor.address())).await.unwrap();
        serde_json::from_str::<Value>(&counts.text().await.unwrap()).unwrap()["embedded"].clone()
    };
    let before = embedded().await.as_u64().unwrap();
    search().await;
    assert_eq!(embedded().await, before + 1, "records keep their vectors");
    node.vendor.set_outage(Some(Outage::Refuses));
    let found = search().await;
    assert!(found["degraded"].is_string() && found["records"] == json!([]), "{found}");
    let found = node.post("/v1/memory/n/search", &json!({"text": "shipment"})).await.1;
    assert_eq!(keys(&found["records"]), ["a"], "{found}");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_namespaces_keep_their_vectors_in_redis_and_survive_its_loss() {
    let Some(redis) = RedisServer::start_with_vectors().await.unwrap() else { return };
    let config = format!(
        "[memory]\nembed = \"v0/m\"\nredis_above = 50\n[redis]\nurl = \"redis://{}\"\ntimeout_ms = 2000\n",
        redis.address()
    );
    let node = Fixture::start(&config).await;
    for first in (0..180).step_by(60) {
        let record = |number| json!({"key": number, "content": format!("note {number} about tariffs")});
        let records: Vec<Value> = (first..first + 60).map(|number| record(number.to_string())).collect();
        node.post("/v1/memory/n/records", &json!({"records": records})).await;
    }
    node.post("/v1/memory/n/records", &json!({"records": [{"key": "x", "content": "The shipment sails."}]}))
        .await;
    let search = async || node.post("/v1/memory/n/search", &json!({"text": "shipments", "limit": 1})).await.1;
    let until_shared = async || {
        let shared = async || {
            let found = search().await;
            let sets = redis.run(&["--scan", "--pattern", "orchestra:vectors:*"]).unwrap();
            let size = redis.run(&["VCARD", sets.lines().next()?]).unwrap();
            // One more than records: it also contains its position.
            (size == "182" && keys(&found["records"]) == ["x"]).then_some(found)
        };
        wait_until("all vectors to be in Redis", TIMEOUT, shared).await.unwrap()
    };
    let found = until_shared().await;
    assert_eq!(found, search().await, "with the vectors in Redis only");
    assert_eq!(found["degraded"], json!(null));

    let run = |command: &str| {
        let mut orchestra = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        let output = orchestra.args(["memory", command, "n", "--url", &node.node.url()]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let intact = (Some(0), "181 records, 181 vectors in Redis, 0 missing or different\n".to_owned());
    assert_eq!(run("verify"), intact);
    let set = redis.run(&["--scan", "--pattern", "orchestra:vectors:*"]).unwrap();
    let elements = redis.run(&["VRANDMEMBER", &set, "2"]).unwrap();
    redis.run(&["VREM", &set, elements.lines().find(|element| *element != "position").unwrap()]).unwrap();
    let (status, verified) = run("verify");
    assert!(status == Some(3) && verified.contains("180 vectors in Redis, 1 missing"), "{verified}");
    assert_eq!(run("reindex").0, Some(0));
    assert_eq!(search().await, found);
    until_shared().await;
    assert_eq!(run("verify"), intact);

    // What a Redis has lost is found as well as before, and written again.
    redis.run(&["FLUSHALL"]).unwrap();
    assert_eq!(search().await, found);
    assert_eq!(until_shared().await, found);

    // A set that was lost while it was extended has no position. A full Redis lets it be removed, but not replaced.
    redis.run(&["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1"]).unwrap();
    assert_eq!(redis.run(&["VREM", &set, "position"]).unwrap(), "1");
    let removed = async || {
        assert_eq!(search().await, found);
        (redis.run(&["EXISTS", &set]).unwrap() == "0").then_some(())
    };
    wait_until("the set to be removed", TIMEOUT, removed).await.unwrap();
    redis.run(&["CONFIG", "SET", "maxmemory", "0"]).unwrap();
    assert_eq!(until_shared().await, found);

    search().await;
    let address = redis.address();
    drop(redis);
    let degraded = async || {
        let found = search().await;
        found["degraded"].as_str().filter(|reason| reason.contains("Redis")).map(str::to_owned)
    };
    wait_until("a search without Redis to say so", TIMEOUT, degraded).await.unwrap();
    // Another one, without vector sets: the node keeps them itself.
    let _redis = RedisServer::start_at(address, &[]).await.unwrap();
    let complete = async || Some(search().await).filter(|again| *again == found);
    wait_until("a complete search", TIMEOUT, complete).await.unwrap();
}
