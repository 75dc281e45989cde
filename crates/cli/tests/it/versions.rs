//! Sessions stay with the version of their first worker, until an operator moves them.

use std::process::Command;

use sdk::worker::{self, Failure, Identity, Options, Part, Task};
use serde_json::{Value, json};
use testkit::{Cluster, binary, wait_until};
use tokio::sync::oneshot;

use crate::{fixture::TIMEOUT, workers::one_task};

/// Serves the queue `q` until the sender is dropped. Each task returns the version that has finished it.
fn serve(url: String, version: &'static str) -> oneshot::Sender<()> {
    let (stop, stopped) = oneshot::channel::<()>();
    let (name, queues) = (version.into(), vec!["q".into()]);
    let options = Options { endpoints: vec![url], name, queues, capacity: 4, ca: None, token: None };
    let handler = move |task: Task| async move {
        if task.input["waits"] == true {
            task.run_part(Part::model("desk"), || async { Ok(1) }).await?;
            task.signal("go", None).await?;
        }
        Ok::<_, Failure>(json!(version))
    };
    let identity = Identity { version: Some(version.into()), ..Identity::default() };
    tokio::spawn(worker::run_as(options, identity, handler, async { drop(stopped.await) }));
    stop
}

struct Api(reqwest::Client, String);

impl Api {
    async fn get(&self, path: &str) -> Value {
        self.0.get(format!("{}/v1{path}", self.1)).send().await.unwrap().json().await.unwrap()
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        self.0.post(format!("{}/v1{path}", self.1)).json(&body).send().await.unwrap().json().await.unwrap()
    }

    /// Waits until a response has a value at a JSON pointer, and returns the response.
    async fn until(&self, path: &str, pointer: &str, expected: Value) -> Value {
        let look =
            async || Some(self.get(path).await).filter(|found| found.pointer(pointer) == Some(&expected));
        wait_until(&format!("{path} to have {expected} at {pointer}"), TIMEOUT, look).await.unwrap()
    }

    /// Starts a session whose task waits for a signal, and returns its id once it does.
    async fn start_waiting(&self) -> String {
        // Not a stored value, so that the journal has to compute it.
        let steps = json!([{"id": "work", "task": {"queue": "q", "input": "{'waits': input}"}}]);
        let started =
            self.post("/sessions", json!({"workflow": {"name": "w", "steps": steps}, "input": true})).await;
        let id = started["id"].as_str().unwrap().to_owned();
        self.until(&format!("/sessions/{id}"), "/status", json!("waiting")).await;
        id
    }

    async fn output_of(&self, id: &str) -> Value {
        self.until(&format!("/sessions/{id}"), "/status", json!("completed")).await["output"].take()
    }

    async fn until_new_sessions_go_to(&self, version: &str) {
        let look = async || {
            let started = self.post("/sessions", json!({"workflow": one_task(), "input": {}})).await;
            (self.output_of(started["id"].as_str()?).await == version).then_some(())
        };
        wait_until(&format!("a new session to go to {version}"), TIMEOUT, look).await.unwrap();
    }

    fn workers(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(binary().unwrap());
        let output = command.arg("workers").args(arguments).args(["--url", &self.1]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_stays_with_its_version_until_it_is_moved() {
    let temp = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(temp.path(), 3, "").await.unwrap();
    let api = Api(reqwest::Client::new(), cluster.url(2));
    // The order of the names is not that of the versions.
    let old = serve(cluster.grpc_url(0), "old");
    let [kept, stranded] = [api.start_waiting().await, api.start_waiting().await];
    let _new = serve(cluster.grpc_url(1), "new");
    api.until_new_sessions_go_to("new").await;

    let versions = api.until("/versions", "/versions/0/is_newest", json!(true)).await;
    let fields = ["version", "is_newest", "workers", "sessions"].map(|field| &versions["versions"][1][field]);
    assert_eq!(json!(fields), json!(["old", false, 1, 2]), "{versions}");
    api.post(&format!("/sessions/{kept}/signal"), json!({"name": "go"})).await;
    assert_eq!(api.output_of(&kept).await, "old");

    let journal = api.get(&format!("/sessions/{kept}/journal")).await;
    assert_eq!(journal["task"]["input_json"], r#"{"waits":true}"#, "{journal}");
    assert_eq!([&journal["saved"][0]["kind"], &journal["saved"][1]["kind"]], ["model", "signal"]);
    assert_eq!(journal["next_cursor"], Value::Null);

    drop(old);
    api.until("/versions", "/versions/1/workers", json!(0)).await;
    api.post(&format!("/sessions/{stranded}/signal"), json!({"name": "go"})).await;
    api.until("/queues", &format!("/queues/0/missing_versions/{stranded}"), json!("old")).await;
    assert!(api.workers(&["stranded"]).contains("old"));
    assert!(api.workers(&["versions"]).contains("needed, but has no worker"));
    assert!(api.workers(&["move", &stranded, "--to", "nwe"]).contains("such as `new`"));
    assert!(api.workers(&["move", "--from", "old", "--to", "new"]).contains("moved to version new: 1"));
    assert_eq!(api.output_of(&stranded).await, "new");
    assert_eq!(api.get("/versions").await["versions"].as_array().unwrap().len(), 1);
}
