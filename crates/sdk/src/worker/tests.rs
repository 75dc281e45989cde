use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use proto::api::{
    Awaited, FromWorker, ModelUsage, Saved, SavedResult, TaskWaits, ToWorker, Welcome, from_worker, outcome,
    saved_result, to_worker,
    worker_service_server::{WorkerService, WorkerServiceServer},
};
use serde_json::json;
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming, transport::Server};

use super::{endpoint::endpoint, *};

/// Far longer than any step of a test takes.
const LIMIT: Duration = Duration::from_secs(30);

/// The node's end of a worker's connection. Dropping it closes the connection.
struct Connection {
    incoming: Streaming<FromWorker>,
    outgoing: mpsc::Sender<Result<ToWorker, Status>>,
}

impl Connection {
    async fn send(&self, message: to_worker::Message) {
        self.outgoing.send(Ok(ToWorker { message: Some(message) })).await.unwrap();
    }

    /// The next message that is not a heartbeat.
    async fn next(&mut self) -> from_worker::Message {
        loop {
            let message = timeout(LIMIT, self.incoming.message()).await.expect("the worker says nothing");
            match message.unwrap().expect("the worker has left").message.unwrap() {
                from_worker::Message::Heartbeat(_) => {}
                message => return message,
            }
        }
    }
}

struct Accept(mpsc::Sender<Connection>);

#[tonic::async_trait]
impl WorkerService for Accept {
    type WorkStream = ReceiverStream<Result<ToWorker, Status>>;

    async fn work(
        &self,
        request: Request<Streaming<FromWorker>>,
    ) -> Result<Response<Self::WorkStream>, Status> {
        if request.metadata().get("authorization").is_some_and(|value| value == "Bearer expired") {
            return Err(Status::unauthenticated("the token has expired"));
        }
        let (outgoing, messages) = mpsc::channel(16);
        let connection = Connection { incoming: request.into_inner(), outgoing };
        self.0.send(connection).await.map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }
}

/// A node whose every reply is written by the test.
struct Node {
    url: String,
    connections: mpsc::Receiver<Connection>,
}

impl Node {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (accepted, connections) = mpsc::channel(1);
        let server = Server::builder().add_service(WorkerServiceServer::new(Accept(accepted)));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { url, connections }
    }

    /// Welcomes the worker. Returns its connection and the tasks that it has in hand.
    async fn accept(&mut self) -> (Connection, Vec<String>) {
        let connection = timeout(LIMIT, self.connections.recv()).await.expect("no worker connects");
        let mut connection = connection.unwrap();
        let from_worker::Message::Hello(hello) = connection.next().await else { panic!("no hello") };
        // With a heartbeat, a worker gives up on the answers that are overdue.
        let welcome = Welcome { lease_ms: 3_600_000, ..Welcome::default() };
        connection.send(to_worker::Message::Welcome(welcome)).await;
        (connection, hello.in_hand)
    }
}

fn options(url: &str) -> Options {
    Options {
        endpoints: vec![url.to_owned()],
        name: "w".into(),
        queues: vec!["q".into()],
        capacity: 1,
        ca: None,
        token: None,
    }
}

fn task(id: &str) -> to_worker::Message {
    to_worker::Message::Task(proto::api::Task {
        id: id.into(),
        input_json: "21".into(),
        ..Default::default()
    })
}

#[test]
fn endpoints_must_be_http_urls() {
    let options = options("");
    for url in ["127.0.0.1:7101", "localhost:7101", "grpc://127.0.0.1:7101", "", "http://"] {
        let refused = endpoint(url, &options, None).map(|_| ()).map_err(|error| error.to_string());
        assert!(refused.is_err_and(|error| error.contains("http://127.0.0.1:7101")), "{url:?}");
    }
    assert!(endpoint("http://127.0.0.1:7101", &options, None).is_ok());
}

#[tokio::test]
async fn a_refused_token_is_renewed_once_and_a_failed_source_is_asked_again() {
    let run = |url: &str, tokens: Vec<Result<&'static str, &'static str>>| {
        let tokens = parking_lot::Mutex::new(tokens.into_iter());
        let next =
            move || std::future::ready(tokens.lock().next().unwrap_or(Ok("expired")).map(str::to_owned));
        let identity = Identity { token_source: Some(TokenSource::from_fn(next)), ..Identity::default() };
        tokio::spawn(run_as(options(url), identity, |_: Task| pending::<Result<Value, Failure>>(), pending()))
    };
    let mut node = Node::start().await;
    let worker = run(&node.url, vec![Ok("expired"), Err("the issuer is away"), Ok("valid")]);
    node.accept().await;
    worker.abort();
    let refused = timeout(LIMIT, run(&node.url, Vec::new())).await.unwrap().unwrap();
    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
}

#[tokio::test]
async fn outcome_is_sent_again_until_it_is_recorded() {
    let mut node = Node::start().await;
    let runs = Arc::new(AtomicU32::new(0));
    let handler = {
        let runs = Arc::clone(&runs);
        move |task: Task| {
            runs.fetch_add(1, Ordering::Relaxed);
            async move { Ok(json!(task.input.as_u64().unwrap() * 2)) }
        }
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(run(options(&node.url), handler, async { stopped.await.unwrap() }));
    let (mut connection, in_hand) = node.accept().await;
    assert_eq!(in_hand, [""; 0]);
    connection.send(task("t1")).await;
    let from_worker::Message::Outcome(first) = connection.next().await else { panic!("no outcome") };
    assert_eq!(first.result, Some(outcome::Result::OutputJson("42".into())));
    // The node is lost before it confirms.
    drop(connection);
    let (mut connection, in_hand) = node.accept().await;
    assert_eq!(in_hand, ["t1"]);
    assert_eq!(connection.next().await, from_worker::Message::Outcome(first));
    // Asked to stop, the worker stays until the outcome is safe.
    stop.send(()).unwrap();
    assert!(matches!(connection.next().await, from_worker::Message::Leaving(_)));
    assert!(!worker.is_finished());
    connection.send(to_worker::Message::Recorded("t1".into())).await;
    timeout(LIMIT, worker).await.expect("the worker stays").unwrap().unwrap();
    assert_eq!(runs.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn results_are_sent_again_until_they_are_saved() {
    let mut node = Node::start().await;
    let handler = async |task: Task| {
        let known: u64 = task.run("known", || async { panic!("called again") }).await?;
        let large = task.run("large", || async { Ok(1) }).await.map_err(|failure| failure.code);
        task.sleep(Duration::from_micros(1500)).await?;
        Ok(json!([known, large]))
    };
    let worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (mut connection, _) = node.accept().await;
    let saved = |name: &str, json: &str| SavedResult {
        name: name.into(),
        result: Some(saved_result::Result::OutputJson(json.into())),
        ..SavedResult::default()
    };
    let task = |id: &str, saved| {
        to_worker::Message::Task(proto::api::Task { id: id.into(), saved, ..Default::default() })
    };
    connection.send(task("t1", vec![saved("known", "7")])).await;
    let expected =
        Save { task: "t1".into(), after: 1, results: vec![saved("large", "1")], ..Save::default() };
    assert_eq!(connection.next().await, from_worker::Message::Save(expected.clone()));
    // The node is lost before it answers.
    drop(connection);
    let (mut connection, in_hand) = node.accept().await;
    assert_eq!(in_hand, ["t1"]);
    assert_eq!(connection.next().await, from_worker::Message::Save(expected));
    connection.send(to_worker::Message::Saved(Saved { task: "t1".into(), ..Saved::default() })).await;
    let from_worker::Message::Outcome(outcome) = connection.next().await else { panic!("no outcome") };
    let wait = Awaited { name: "sleep".into(), for_ms: 2, event: None };
    assert_eq!(outcome.result, Some(outcome::Result::Waits(TaskWaits { waits: vec![wait] })));

    let over = SavedResult {
        name: "sleep".into(),
        result: Some(saved_result::Result::Elapsed(true)),
        ..SavedResult::default()
    };
    connection.send(task("t2", vec![saved("known", "7"), saved("large", "1"), over])).await;
    let from_worker::Message::Outcome(outcome) = connection.next().await else { panic!("no outcome") };
    assert_eq!(outcome.result, Some(outcome::Result::OutputJson(r#"[7,{"Ok":1}]"#.into())));
    worker.abort();
}

/// A part that reports a call with this many tokens, and then waits for `rest`.
async fn call(
    task: &Task,
    tokens: u64,
    rest: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let work = || async {
        task.report_usage(ModelUsage { input_tokens: tokens, ..ModelUsage::default() })?;
        rest.await
    };
    task.run(&tokens.to_string(), work).await
}

/// The tokens of the calls in a save, and whether it has any result.
fn calls(message: &from_worker::Message) -> (Vec<u64>, bool) {
    let from_worker::Message::Save(save) = message else { panic!("no save: {message:?}") };
    let tokens = late::usages(save).map(|usage| usage.input_tokens).collect();
    (tokens, save.results.iter().any(|saved| saved.result.is_some()))
}

#[tokio::test]
async fn calls_of_a_revoked_task_are_sent_until_they_are_answered() {
    let mut node = Node::start().await;
    let handler = async |task: Task| {
        tokio::try_join!(call(&task, 1, async { Ok(()) }), call(&task, 2, pending()))?;
        Ok(json!(null))
    };
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(run(options(&node.url), handler, async { stopped.await.unwrap() }));
    let (mut connection, _) = node.accept().await;
    connection.send(task("t1")).await;
    let sent = connection.next().await;
    connection.send(to_worker::Message::Revoked("t1".into())).await;
    let late = connection.next().await;
    assert_eq!([calls(&sent), calls(&late)], [(vec![1], true), (vec![2], false)]);
    drop(connection);
    let (mut connection, in_hand) = node.accept().await;
    let repeated = [connection.next().await, connection.next().await];
    assert!(in_hand.is_empty() && repeated.contains(&sent) && repeated.contains(&late), "{repeated:?}");
    stop.send(()).unwrap();
    assert!(matches!(connection.next().await, from_worker::Message::Leaving(_)));
    for _ in repeated {
        connection.send(to_worker::Message::Saved(Saved { task: "t1".into(), ..Saved::default() })).await;
    }
    timeout(LIMIT, worker).await.expect("the worker stays").unwrap().unwrap();
}

#[tokio::test]
async fn call_of_a_failure_that_is_not_saved_is_sent_by_itself() {
    let mut node = Node::start().await;
    let handler = async |task: Task| {
        call(&task, 1, async { Err(Failure::permanent("useless", String::new())) }).await?;
        Ok(json!(null))
    };
    let worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (mut connection, _) = node.accept().await;
    connection.send(task("t1")).await;
    assert!(matches!(connection.next().await, from_worker::Message::Outcome(_)));
    assert_eq!(calls(&connection.next().await), (vec![1], false));
    worker.abort();
}

#[tokio::test]
async fn handlers_can_wait_while_their_parts_go_on() {
    let mut node = Node::start().await;
    let handler = async |task: Task| {
        let work = async {
            for name in ["a", "b"] {
                let work = || async {
                    tokio::task::yield_now().await;
                    Ok(())
                };
                task.run(name, work).await?;
            }
            if task.input == json!("twice") { task.sleep(Duration::from_secs(1)).await } else { Ok(()) }
        };
        tokio::try_join!(task.signal("go", None), work)?;
        Ok(json!(null))
    };
    let worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (mut connection, _) = node.accept().await;
    for (id, input, expected) in [("t1", "once", &["go"][..]), ("t2", "twice", &["go", "sleep"][..])] {
        connection
            .send(to_worker::Message::Task(proto::api::Task {
                id: id.into(),
                input_json: json!(input).to_string(),
                ..Default::default()
            }))
            .await;
        for name in ["a", "b"] {
            let from_worker::Message::Save(save) = connection.next().await else { panic!("nothing saved") };
            assert_eq!((save.task.as_str(), save.results[0].name.as_str()), (id, name));
            connection.send(to_worker::Message::Saved(Saved { task: id.into(), ..Saved::default() })).await;
        }
        let from_worker::Message::Outcome(outcome) = connection.next().await else { panic!("no outcome") };
        let Some(outcome::Result::Waits(TaskWaits { waits })) = outcome.result else { panic!("{outcome:?}") };
        assert_eq!(waits.iter().map(|wait| wait.name.as_str()).collect::<Vec<_>>(), expected);
        connection.send(to_worker::Message::Recorded(id.into())).await;
    }
    worker.abort();
}

#[tokio::test]
async fn a_panic_ends_the_attempt_with_its_message() {
    let mut node = Node::start().await;
    let handler =
        async |task: Task| task.run("parse", || async { panic!("no digit at {}", task.input) }).await;
    let worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (mut connection, _) = node.accept().await;
    connection.send(task("t1")).await;
    let from_worker::Message::Outcome(outcome) = connection.next().await else { panic!("no outcome") };
    let message = "the handler panicked: no digit at 21".into();
    let failure = TaskFailure { code: "panicked".into(), message, permanent: false };
    assert_eq!(outcome.result, Some(outcome::Result::Failure(failure)));
    worker.abort();
}

#[test]
fn a_wrapped_failure_keeps_its_cause_and_stays_permanent() {
    #[derive(Debug, thiserror::Error)]
    #[error("the tool failed")]
    struct Wrapper(#[source] Failure);

    let failure = Failure::from_error("tool", &Wrapper(Failure::permanent("declined", "no funds".into())));
    assert_eq!(failure, Failure::permanent("declined", "the tool failed: no funds".into()));
}

#[tokio::test]
async fn handler_of_a_revoked_task_is_dropped() {
    let mut node = Node::start().await;
    let (started, mut running) = mpsc::channel(1);
    let handler = move |_| {
        let started = started.clone();
        async move {
            let (held, dropped) = oneshot::channel::<()>();
            started.send(dropped).await.unwrap();
            let outcome = pending().await;
            drop(held);
            outcome
        }
    };
    let worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (connection, _) = node.accept().await;
    connection.send(task("t1")).await;
    let dropped = timeout(LIMIT, running.recv()).await.expect("the handler is not called").unwrap();
    connection.send(to_worker::Message::Revoked("t1".into())).await;
    assert!(timeout(LIMIT, dropped).await.expect("the handler still runs").is_err());
    worker.abort();
}

/// Such a worker has said goodbye just when its node was lost. It once looked for another node for ever.
#[tokio::test]
async fn worker_without_work_stops_though_no_node_is_reachable() {
    // Nothing listens on the port of a dropped listener.
    let address = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let mut worker =
        Worker::new(options(&format!("http://{address}")), Identity::default(), async |_| Ok(json!(null)))
            .unwrap();
    worker.leaving = true;
    timeout(LIMIT, worker.run(pending())).await.expect("the worker stays").unwrap();
}

/// In a build of the whole workspace, other crates enable the feature of `serde_json` that this needs.
#[tokio::test]
async fn floats_reach_the_handler_exactly() {
    let mut node = Node::start().await;
    let handler = |task: Task| async move { Ok(task.input) };
    let _worker = tokio::spawn(run(options(&node.url), handler, pending()));
    let (mut connection, _) = node.accept().await;
    let input_json = "[0.9856906946328695,212.91890726713459]".to_owned();
    let task = proto::api::Task { id: "t".into(), input_json: input_json.clone(), ..Default::default() };
    connection.send(to_worker::Message::Task(task)).await;
    let from_worker::Message::Outcome(outcome) = connection.next().await else { panic!("no outcome") };
    assert_eq!(outcome.result, Some(outcome::Result::OutputJson(input_json)));
}

#[tokio::test]
async fn connecting_to_a_node_that_never_answers_times_out() {
    let silent = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let endpoint = endpoint(&url, &options(&url), None).unwrap();
    let refused = timeout(LIMIT, endpoint.connect()).await.expect("a timeout of its own").unwrap_err();
    assert!(format!("{refused:?}").contains("HandshakeTimeout"), "{refused:?}");
}
