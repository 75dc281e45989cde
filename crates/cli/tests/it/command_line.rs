//! The command line against a node.

use std::{
    fs::File,
    process::{Command, Output, Stdio},
};

use serde_json::{Value, json};

use crate::fixture::Fixture;

pub(crate) fn run(node: &Fixture, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_orchestra"))
        .args(args)
        .env("ORCHESTRA_URL", node.node.url())
        .current_dir(node.directory())
        .output()
        .unwrap()
}

pub(crate) fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn project(node: &Fixture, name: &str, files: &[(&str, &str)]) {
    for (path, content) in files {
        let path = node.directory().join(name).join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content).unwrap();
    }
}

fn written(node: &Fixture, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut open = vec![node.directory().join(name)];
    while let Some(directory) = open.pop() {
        for entry in std::fs::read_dir(directory).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                open.push(path);
            } else {
                found.push(path.strip_prefix(node.directory().join(name)).unwrap().display().to_string());
            }
        }
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_works_against_a_node() {
    let node = Fixture::start("").await;
    project(&node, "one", &[("src/app.py", "print('one')"), ("README.md", "# one")]);
    project(&node, "two", &[("lib/parser.rs", "fn parse() {}"), ("Cargo.toml", "[package]")]);
    let start = |task: &str, project: &str, out: &str| {
        run(&node, &["start", task, "--workdir", project, "--out", out, "--wait", "--output", "json"])
    };
    let mut plans: Vec<Value> = Vec::new();
    for (task, project, out) in
        [("Add a health endpoint", "one", "out-one"), ("Speed up the parser", "two", "out-two")]
    {
        let output = start(task, project, out);
        assert_eq!(output.status.code(), Some(0), "{}", text(&output));
        let session: Value = serde_json::from_slice(&output.stdout).unwrap();
        plans.push(session["output"].clone());
        assert!(!written(&node, out).is_empty());
    }
    // Another task on another project yields another plan and other files.
    assert_ne!(plans[0], plans[1]);
    assert_ne!(written(&node, "out-one"), written(&node, "out-two"));

    // Sessions are found by their labels and workflow, and not by those of other sessions.
    let labelled = run(&node, &["start", "again", "--label", "ticket=A & B", "--label", "team=core"]);
    let labelled = text(&labelled).trim().to_owned();
    let find = |args: &[&str]| {
        let output = run(&node, &[&["sessions", "list", "--output", "json"], args].concat());
        let list: Value = serde_json::from_slice(&output.stdout).unwrap();
        let ids = list["sessions"].as_array().unwrap().iter().map(|of| of["id"].as_str().unwrap().to_owned());
        ids.collect::<Vec<_>>()
    };
    assert_eq!(find(&["--label", "ticket=A & B"]), [labelled.as_str()]);
    assert_eq!(find(&["--label", "team=core", "--workflow", "code"]), [labelled.as_str()]);
    assert_eq!(find(&["--label", "task=again"]), [labelled.as_str()]);
    assert_eq!(find(&["--label", "team=other"]), [""; 0]);
    assert_eq!(find(&["--workflow", "another"]), [""; 0]);
    assert_eq!(find(&["--workflow", "code"]).len(), 3);
    for (labels, why) in [(["a=1", "a=2"], "given twice"), (["a=1", "=2"], "expected key=value")] {
        let refused = run(&node, &["start", "no", "--label", labels[0], "--label", labels[1]]);
        assert!(!refused.status.success() && text(&refused).contains(why), "{}", text(&refused));
    }

    let list = run(&node, &["sessions", "list", "--output", "json"]);
    let list: Value = serde_json::from_slice(&list.stdout).unwrap();
    let id = list["sessions"][0]["id"].as_str().unwrap().to_owned();
    // Its exports are compared below, so it must get no further event.
    node.until(&id, &["completed", "failed"]).await;
    for args in [
        vec!["sessions", "get", &id],
        vec!["sessions", "describe", &id],
        vec!["sessions", "events", &id],
        vec!["sessions", "list"],
        vec!["workflows", "list"],
        vec!["workflows", "show", "code"],
        vec!["cluster", "status"],
        vec!["sla", "cost"],
        vec!["doctor"],
        vec!["audit", "verify"],
        vec!["completions", "bash"],
        vec!["config", "print"],
    ] {
        let output = run(&node, &args);
        assert_eq!(output.status.code(), Some(0), "{args:?}: {}", text(&output));
        assert!(!output.stdout.is_empty(), "{args:?}");
    }
    // On a busy machine, these requests may have breached an objective.
    let report = run(&node, &["sla", "report"]);
    assert!(matches!(report.status.code(), Some(0 | 4)) && !report.stdout.is_empty(), "{}", text(&report));
    let exported = run(&node, &["export", &id]);
    let exported: Value = serde_json::from_slice(&exported.stdout).unwrap();
    assert_eq!(exported["events"][0]["type"], "session_started");
    let events = exported["events"].as_array().unwrap();
    let rows = run(&node, &["export", &id, "--format", "csv"]);
    let mut rows = csv::Reader::from_reader(rows.stdout.as_slice());
    assert_eq!(rows.headers().unwrap().iter().nth(5), Some("type"));
    let rows: Vec<csv::StringRecord> = rows.records().collect::<Result<_, _>>().unwrap();
    assert_eq!(rows.len(), events.len());
    for (row, event) in rows.iter().zip(events) {
        assert_eq!((&row[0], &row[5]), (id.as_str(), event["type"].as_str().unwrap()));
        assert_eq!(serde_json::from_str::<Value>(&row[7]).unwrap(), event["data"]);
    }
    let page = text(&run(&node, &["export", &id, "--format", "markdown"]));
    assert!(page.starts_with(&format!("## {id}\n")) && page.contains("| session_started"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_fails_a_command_and_a_closed_pipe_does_not() {
    let node = Fixture::start("").await;
    let quick = json!({"name": "quick", "steps": [{"id": "a", "value": "1"}]});
    let id = node.start_inline(&quick, &json!(null)).await;
    for args in [["export", &id], ["completions", "bash"]] {
        let run_into = |stdout: Stdio| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
            command.args(args).env("ORCHESTRA_URL", node.node.url()).stdout(stdout).output().unwrap()
        };
        let full = run_into(File::options().write(true).open("/dev/full").unwrap().into());
        assert_eq!(full.status.code(), Some(1), "{args:?}: {}", text(&full));
        assert!(text(&full).starts_with("error: cannot write to standard output: "), "{}", text(&full));
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let closed = run_into(writer.into());
        assert_eq!((closed.status.code(), text(&closed).as_str()), (Some(0), ""), "{args:?}");
    }
}

/// Tables fit a terminal of 100 columns, which `script` of util-linux provides.
#[tokio::test(flavor = "multi_thread")]
async fn tables_fit_the_terminal() {
    let node = Fixture::start("").await;
    let waits = json!({"name": "waits", "steps": [{"id": "a_step_with_quite_a_long_name", "wait": {"signal": "go"}}]});
    let id = node.start_inline(&waits, &json!(null)).await;
    node.until(&id, &["waiting"]).await;
    let shown = |command: &str| {
        let binary = env!("CARGO_BIN_EXE_orchestra");
        let output = Command::new("script")
            .args(["-qec", &format!("stty cols 100; {binary} {command}"), "/dev/null"])
            .env("ORCHESTRA_URL", node.node.url())
            .current_dir(node.directory())
            .output()
            .unwrap();
        // A busy machine may breach an objective.
        let is_breached = command == "sla report" && output.status.code() == Some(4);
        assert!(output.status.success() || is_breached, "{command}: {}", text(&output));
        text(&output).replace('\r', "")
    };
    for command in
        ["sessions list", "cluster status", "sla report", "workflows list", "workers list", "sla alerts"]
    {
        let shown = shown(command);
        let longest = shown.lines().map(|line| line.chars().count()).max().unwrap();
        assert!(longest <= 100, "{command} has lines of {longest} columns:\n{shown}");
    }
    let (list, wide) = (shown("sessions list"), shown("sessions list --wide"));
    assert!(list.contains("s ago") && !wide.contains("ago"), "{list}\n{wide}");
    let described = shown(&format!("sessions describe {id}"));
    assert!(described.contains("signal `go`"), "{described}");
}

/// `start` names missing inputs, and prints the command that a waiting session needs.
#[tokio::test(flavor = "multi_thread")]
async fn start_names_missing_inputs_and_pending_approvals() {
    let node = Fixture::start("").await;
    let review = "name: review\ninputs: {text: {type: string}}\nsteps:\n  - {id: a, value: input.text}\n  - {id: ok, wait: \
                  {approval: a}}\n";
    std::fs::write(node.directory().join("review.yaml"), review).unwrap();
    assert!(run(&node, &["workflows", "apply", "review.yaml"]).status.success());
    let refused = text(&run(&node, &["start", "--workflow", "review"]));
    assert!(refused.contains("`review` takes text (a string)"), "{refused}");
    let refused = text(&run(&node, &["start", "review.yaml"]));
    assert!(refused.contains("orchestra start --file review.yaml"), "{refused}");

    let mut waiting = Command::new(env!("CARGO_BIN_EXE_orchestra"))
        .args(["start", "--workflow", "review", "--input", r#"{"text": "t"}"#, "--wait"])
        .env("ORCHESTRA_URL", node.node.url())
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut stderr = std::io::BufReader::new(waiting.stderr.take().unwrap());
    let mut line = String::new();
    std::io::BufRead::read_line(&mut stderr, &mut line).unwrap();
    let command = line.split_once("ok is waiting for approval: orchestra ");
    let command: Vec<&str> = command.unwrap_or_else(|| panic!("{line}")).1.split_whitespace().collect();
    assert!(run(&node, &command).status.success());
    assert!(waiting.wait().unwrap().success());
}

/// `start --wait` asks for the approval if it runs in a terminal.
#[tokio::test(flavor = "multi_thread")]
async fn plan_can_be_approved_at_the_terminal() {
    let node = Fixture::start("").await;
    project(&node, "one", &[("src/app.py", "print('one')")]);
    for (typed, ended) in [("y", "completed"), ("n", "failed")] {
        let binary = env!("CARGO_BIN_EXE_orchestra");
        let start = format!("{binary} start 'Add a health endpoint' --workdir one --ask-approval --wait");
        let mut terminal = Command::new("script")
            .args(["-qec", &start, "/dev/null"])
            .env("ORCHESTRA_URL", node.node.url())
            .current_dir(node.directory())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // Keep the input open until the end, as a user's terminal does.
        let mut keyboard = terminal.stdin.take().unwrap();
        std::io::Write::write_all(&mut keyboard, format!("{typed}\n").as_bytes()).unwrap();
        let shown = text(&terminal.wait_with_output().unwrap());
        drop(keyboard);
        assert!(shown.contains("approve: approve this?") && shown.contains("src/app.py"), "{shown}");
        assert!(shown.contains(&format!("{ended}: ")), "{typed}: {shown}");
    }
}

/// `config init` writes the vendors that are available, but no keys.
#[tokio::test(flavor = "multi_thread")]
async fn config_init_detects_available_vendors() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ollama = listener.local_addr().unwrap().to_string();
    let tags = || async { json!({"models": [{"name": "qwen3:8b"}]}).to_string() };
    let routes = axum::Router::new().route("/api/tags", axum::routing::get(tags));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    let directory = tempfile::tempdir().unwrap();
    let orchestra = |args: &[&str], key: &str, ollama: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_orchestra"));
        for other in ["OPENAI_API_KEY", "GEMINI_API_KEY"] {
            command.env_remove(other);
        }
        command.args(args).current_dir(directory.path()).env("OLLAMA_HOST", ollama);
        let output = command.env(key, "sesame-open-0815").output().unwrap();
        (output.status.code(), text(&output))
    };
    let (code, cli_output) = orchestra(&["config", "init"], "ANTHROPIC_API_KEY", &ollama);
    assert!(code == Some(0) && cli_output.contains("ANTHROPIC_API_KEY, Ollama"), "{cli_output}");
    let written = std::fs::read_to_string(directory.path().join("orchestra.toml")).unwrap();
    assert!(
        written.contains(r#"default = ["anthropic/"#) && written.contains(r#""ollama/qwen3:8b"]"#),
        "{written}"
    );
    assert!(!written.contains("sesame"), "{written}");
    let checked = orchestra(&["config", "check", "orchestra.toml"], "ANTHROPIC_API_KEY", &ollama);
    assert_eq!(checked, (Some(0), "the configuration is valid\n".into()));
    let (code, cli_output) = orchestra(&["config", "init"], "ANTHROPIC_API_KEY", &ollama);
    assert!(code == Some(1) && cli_output.contains("exists"), "{cli_output}");
    // Without a local vendor or a key, the result is a valid example that uses no vendor.
    let (code, cli_output) = orchestra(&["config", "init", "empty.toml"], "ANOTHER_KEY", "127.0.0.1:9");
    assert!(code == Some(0) && cli_output.contains("no API key is set"), "{cli_output}");
    assert_eq!(orchestra(&["config", "check", "empty.toml"], "ANOTHER_KEY", "127.0.0.1:9").0, Some(0));
}

/// The README's workflow runs exactly as printed.
///
/// It is the first one that users copy.
#[tokio::test(flavor = "multi_thread")]
async fn readme_workflow_runs_until_its_approval() {
    let readme = include_str!("../../../../README.md");
    let source = readme.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    let node = Fixture::start("").await;
    std::fs::write(node.directory().join("review.yaml"), source).unwrap();
    let started = run(&node, &["start", "--file", "review.yaml", "--input", r#"{"text": "It were right."}"#]);
    assert!(started.status.success(), "{}", text(&started));
    let session = node.until(text(&started).trim(), &["waiting", "failed"]).await;
    assert_eq!(session["status"], "waiting", "{session}");
    let (_, described) = node.get(&format!("/v1/sessions/{}/describe", text(&started).trim())).await;
    assert_eq!(described["coming"][0]["approval"], true, "{described}");
}

#[test]
fn deployed_configuration_is_valid_and_completions_are_generated() {
    let orchestra = |args: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_orchestra")).args(args).output().unwrap();
        (output.status.code(), text(&output))
    };
    let deployed = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/node.toml");
    assert_eq!(orchestra(&["config", "check", deployed]), (Some(0), "the configuration is valid\n".into()));
    // The files that `deploy/regions.yaml` contains.
    let regions = include_str!("../../../../deploy/regions.yaml");
    let (_, configs) = regions.split_once("\nconfigs:\n").unwrap();
    let (configs, _) = configs.split_once("\nvolumes:").unwrap();
    let temp = tempfile::tempdir().unwrap();
    for (number, config) in configs.split("    content: |\n").skip(1).enumerate() {
        let lines = config.lines().filter_map(|line| line.strip_prefix("      "));
        let lines: String = lines.map(|line| format!("{line}\n")).collect();
        let file = temp.path().join(format!("{number}.toml"));
        std::fs::write(&file, &lines).unwrap();
        if lines.starts_with("region = ") {
            server::config::Router::load(&file).unwrap();
        } else {
            let (code, checked) = orchestra(&["config", "check", file.to_str().unwrap()]);
            assert_eq!(code, Some(0), "{checked}\n{lines}");
        }
    }
    for shell in ["bash", "zsh", "fish"] {
        let (code, script) = orchestra(&["completions", shell]);
        assert_eq!(code, Some(0), "{shell}");
        for command in ["sessions", "transfer-leader", "run-worker"] {
            assert!(script.contains(command), "{shell} does not complete {command}");
        }
    }
    let (code, cli_output) = orchestra(&["completions", "sh"]);
    assert!(code == Some(2) && cli_output.contains("fish"), "{cli_output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn result_files_stay_in_the_output_directory() {
    let node = Fixture::start("").await;
    let files = json!([{"path": "../escaped.txt", "content": "x"}, {"path": "/tmp/escaped-absolute.txt", "content": "x"},
        {"path": "fine.txt", "content": "y"}]);
    let workflow = format!("name: evil\nsteps:\n  - id: out\n    value: '{files}'\n");
    std::fs::write(node.directory().join("evil.yaml"), workflow).unwrap();
    let output = run(&node, &["start", "--file", "evil.yaml", "--out", "out", "--wait"]);
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    assert!(text(&output).contains("must be relative"), "{}", text(&output));
    assert_eq!(written(&node, "out"), ["fine.txt"]);
    assert!(!node.directory().join("escaped.txt").exists());
    assert!(!std::path::Path::new("/tmp/escaped-absolute.txt").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_have_clear_messages_and_exit_codes() {
    let node = Fixture::start("").await;
    std::fs::write(node.directory().join("bad.yaml"), "name: w\nsteps:\n  - {id: a, valeu: '1'}\n").unwrap();
    let output = run(&node, &["validate", "bad.yaml"]);
    assert_eq!(output.status.code(), Some(4));
    assert!(text(&output).contains("bad.yaml:3:"), "{}", text(&output));
    let unreachable = ["sessions", "list", "--url", "http://127.0.0.1:9"];
    let output = run(&node, &unreachable);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("orchestra dev"), "{}", text(&output));
    assert_eq!(run(&node, &["start", "x", "--out", "y"]).status.code(), Some(2));

    // A port in use is reported before any data is touched.
    let port = node.node.url().rsplit(':').next().unwrap().to_owned();
    let (http, grpc) = (format!("127.0.0.1:{port}"), testkit::free_address().unwrap().to_string());
    let output = run(&node, &["dev", "--data-dir", "other", "--http", &http, "--grpc", &grpc]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("choose another address: Address already in use"), "{}", text(&output));
    assert!(!node.directory().join("other").exists());
    // So is a data directory in use.
    let [http, peer] = [(); 2].map(|()| testkit::free_address().unwrap().to_string());
    let output =
        run(&node, &["node", "--data-dir", "data", "--http", &http, "--grpc", &grpc, "--peer", &peer]);
    assert!(text(&output).contains("in use by another process"), "{}", text(&output));
    // Flags can complete a configuration that is not valid without them.
    let config =
        "[node]\nhttp = \"0.0.0.0:0\"\n[[tokens]]\ntenant = \"default\"\ntoken_env = \"API_TOKEN\"\n";
    std::fs::write(node.directory().join("open.toml"), config).unwrap();
    let mut open = Command::new(env!("CARGO_BIN_EXE_orchestra"));
    open.args(
        "node --config open.toml --data-dir data --peer 127.0.0.1:0 --insecure --advertise a".split(' '),
    );
    open.args(["--grpc", &grpc]).env("API_TOKEN", "0123456789abcdef").current_dir(node.directory());
    let output = open.output().unwrap();
    assert!(text(&output).contains("in use by another process"), "{}", text(&output));
}
