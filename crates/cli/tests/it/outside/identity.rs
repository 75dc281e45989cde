//! Tokens as issuers make them, and their renewal, at a node and through a router.

use std::{
    fs,
    process::{Command, Stdio},
};

use sdk::{TokenSource, api::StartSessionRequest, client::Client};
use serde_json::json;
use testkit::{Daemon, Signer, binary, wait_until};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::{
    fixture::TIMEOUT,
    identity::{Site, claims, now},
};

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_each_issuer_pass_with_the_default_settings() {
    let key = Signer::new("RS256", "rsa").unwrap();
    let lines = "tenant = 'shop'\nclaims.roles = 'groups'\nroles = {staff = ['viewer']}\n";
    let site = Site::with_issuer(&[&key], lines).await;
    // Groups that come from Active Directory have names, which take more than the usual 16 KiB of HTTP/2.
    let mut groups: Vec<String> = (1..200).map(|number| format!("corp.example\\{number:080}")).collect();
    groups.push("staff".to_owned());
    let (issued, staff) = (now() - 300, ["staff"]);
    for (changes, expected) in [
        (json!({"groups": groups, "iat": issued, "nbf": issued, "exp": issued + 5_700}), 200),
        (json!({"groups": staff, "iat": issued, "nbf": issued, "exp": issued + 86_700}), 200),
        (json!({"groups": staff, "aud": null, "token_use": "access", "client_id": "orchestra"}), 200),
        (json!({"groups": staff, "aud": "account", "typ": "Bearer", "azp": "orchestra"}), 200),
        (json!({"groups": staff, "aud": null, "token_use": "access", "client_id": "billing"}), 401),
        (json!({"groups": staff, "token_use": "id"}), 401),
    ] {
        let token = key.sign(&claims(&changes));
        for door in 0..2 {
            assert_eq!(site.get(door, "/v1/sessions", &token, "127.0.0.1").await.0, expected, "{changes}");
            assert_eq!(site.call(door, &token, "127.0.0.1").await.is_ok(), expected == 200, "{changes}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_and_its_client_outlive_their_first_token() {
    const SCRIPT: &str = r#"echo run >> "$0/runs"; until [ -e "$0/go" ]; do sleep 0.1; done; echo 7"#;
    let key = Signer::new("EdDSA", "ed").unwrap();
    let site = Site::with_issuer(&[&key], "leeway_seconds = 0\n").await;
    for (door, (http, grpc)) in site.doors.iter().enumerate() {
        let temp = tempfile::tempdir().unwrap();
        let [file, next, log, runs] = ["token", "next", "log", "runs"].map(|name| temp.path().join(name));
        fs::write(&file, key.sign(&claims(&json!({"exp": now() + 10})))).unwrap();
        let queue = format!("door-{door}");
        let mut command = Command::new(binary().unwrap());
        command.args(["run-worker", "--endpoints", grpc, "--queue", &queue, "--token-file"]).arg(&file);
        command.args(["--", "sh", "-c", SCRIPT]).arg(temp.path());
        let _worker =
            Daemon::spawn(command.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap())).unwrap();
        let channel = Channel::from_shared(grpc.clone()).unwrap().connect_lazy();
        let client = Client::with_token_source(channel, TokenSource::from_file(&file));
        let start = StartSessionRequest { queue, input_json: "null".to_owned(), ..Default::default() };
        let session = client.start(start).await.unwrap();
        wait_until("the task", TIMEOUT, async || runs.exists().then_some(())).await.unwrap();

        fs::write(&next, key.sign(&claims(&json!({})))).unwrap();
        fs::rename(&next, &file).unwrap();
        let connections = || fs::read_to_string(&log).unwrap().matches(" connected ").count();
        wait_until("a second connection", TIMEOUT, async || (connections() > 1).then_some(())).await.unwrap();
        fs::write(temp.path().join("go"), "").unwrap();
        assert_eq!(timeout(TIMEOUT, session.result::<u8>()).await.unwrap().unwrap(), 7);
        assert_eq!(fs::read_to_string(&runs).unwrap(), "run\n");
        let mut list = Command::new(binary().unwrap());
        list.args(["sessions", "list", "--url", http])
            .env("ORCHESTRA_TOKEN", "")
            .env("ORCHESTRA_TOKEN_FILE", &file);
        assert!(list.output().unwrap().status.success());
        fs::write(&next, "Bearer abc").unwrap();
        let refused = list.env("ORCHESTRA_TOKEN_FILE", &next).output().unwrap();
        assert!(String::from_utf8_lossy(&refused.stderr).contains("expected only the token"), "{refused:?}");
    }
}
