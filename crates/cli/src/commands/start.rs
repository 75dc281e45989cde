//! `start`: starts a session, and optionally follows it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{anyhow, bail};
use api::{
    WholeNumber,
    sessions::{self, Session, StartRequest},
    workflows,
};
use clap::{Args, error::ErrorKind};
use machine::SessionStatus;
use serde_json::{Value, json};

use super::{
    arguments::{duration, key_value},
    budget::BudgetArgs,
    follow::follow,
    inputs,
    workflow_files::{compile_file, print_warnings, select_profile},
};
use crate::{
    Remote,
    client::{Client, Reply},
    output::{Format, bounded, json as print_json, line, message, pretty, table, text, warn},
    values::{self, Attachment},
    workdir,
};

/// Maximum number of skipped files to list without `--dry-run`.
const LISTED_MAX: usize = 20;
/// Limits of the API: bytes per label, and labels per session.
const LABEL_BYTES_MAX: usize = 128;
const LABELS_MAX: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// What to do, for workflows that take a task.
    task: Option<String>,
    /// Name of the workflow.
    #[arg(long, default_value = "code")]
    workflow: String,
    /// Workflow file to apply and run, instead of a name. Or NAME=PATH, which may be repeated: adds a file, such as a
    /// PDF or a picture, to the input as the field NAME.
    #[arg(long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Run the workflow with the changes of this profile. Its applied version stays as it is.
    #[arg(long, conflicts_with_all = ["queue", "inputs"])]
    profile: Option<String>,
    /// The workflow among `files`.
    #[arg(skip)]
    file: Option<PathBuf>,
    /// Queue whose workers do the session's only task, instead of a workflow. They get the input, and their result is
    /// the output.
    #[arg(long, conflicts_with_all = ["workflow", "task", "workdir", "ask_approval"])]
    queue: Option<String>,
    /// Input, for workflows that take other inputs: JSON, @PATH for a file that has it, or `-` for standard input.
    #[arg(long, conflicts_with_all = ["task", "workdir", "ask_approval"])]
    input: Option<String>,
    /// Start a session for each line of this file, which has its input as JSON. `-` for standard input. Nothing is
    /// started if a line is wrong.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["task", "workdir", "ask_approval", "input", "wait"])]
    inputs: Option<PathBuf>,
    /// Project directory. Its text files are sent to the session, except files ignored by .gitignore or
    /// .orchestraignore, generated or downloaded files, and files that may contain secrets.
    #[arg(long)]
    workdir: Option<PathBuf>,
    /// List the files that would be sent, without starting a session.
    #[arg(long, requires = "workdir")]
    dry_run: bool,
    /// Directory to write the result files to. A file there is replaced only if the session was sent its present
    /// content. Requires --wait.
    #[arg(long, requires = "wait")]
    out: Option<PathBuf>,
    /// Ask for approval of the plan before files are written.
    #[arg(long)]
    ask_approval: bool,
    /// Wait until the session ends, and show its progress, its tokens and its output.
    #[arg(long)]
    wait: bool,
    /// Label to find the session by, as key=value. May be repeated. The label `task` defaults to the first
    /// line of the task.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = key_value)]
    labels: Vec<(String, String)>,
    /// `geo` for a session that survives the loss of a region, although each step takes longer. Default: what the
    /// workflow says.
    #[arg(long, value_parser = ["local", "geo"])]
    durability: Option<String>,
    /// The conversation in which the task of --queue takes a turn. Its handler gets the history and the state.
    #[arg(long, value_name = "NAME", group = "locked")]
    conversation: Option<String>,
    /// Sessions with the same lock key run one at a time.
    #[arg(long, value_name = "KEY", group = "locked")]
    lock_key: Option<String>,
    /// How many sessions with the same lock key may run at once.
    #[arg(long, value_name = "NUMBER", requires = "lock_key")]
    lock_limit: Option<u32>,
    /// How long the session holds the lock at least, such as 1s or 1m, even if it ends before. So no more sessions than
    /// --lock-limit begin within any such time.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "lock_key")]
    lock_hold: Option<u64>,
    /// What to do while the lock is held: wait for it, refuse to start, or cancel the previous session that was started
    /// with `replace` or `replace_queued`; the latter only if that has not begun. With --delay, it debounces. `refuse`
    /// cannot be combined with a delay.
    #[arg(long, value_parser = ["wait", "refuse", "replace", "replace_queued"], requires = "locked")]
    if_locked: Option<String>,
    /// Who goes first among those that wait for a lock or a worker. Each level is worth a minute of waiting.
    #[arg(long, value_parser = ["highest", "high", "normal", "low", "lowest"])]
    priority: Option<String>,
    /// While tasks wait for a worker, those of sessions with different fairness keys take turns, whatever
    /// their priority.
    #[arg(long, value_name = "KEY")]
    fairness_key: Option<String>,
    /// How many tasks the fairness key gets per turn: 1 to 100, by default 1.
    #[arg(long, value_name = "NUMBER", requires = "fairness_key")]
    fairness_weight: Option<u32>,
    /// How long the session waits before it begins, such as 30s, 5m or 2h.
    #[arg(long, value_parser = duration)]
    delay: Option<u64>,
    /// When the session may begin, such as 2026-12-31T08:30:00Z.
    #[arg(long, value_name = "TIME", conflicts_with = "delay")]
    start_at: Option<String>,
    /// Idempotency key: repeating the command with the same key returns the same session.
    #[arg(long)]
    idempotency_key: Option<String>,
    #[command(flatten)]
    budget: BudgetArgs,
    /// A key, such as a customer, for which the calls count. The tokens and cost_usd of `--budget` then limit what all
    /// sessions with this key spend together.
    #[arg(long, value_name = "KEY")]
    budget_key: Option<String>,
    /// For how long a call counts for the key, such as 30d; by default what the workflow says, or else the rest of the
    /// calendar month.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "budget_key")]
    budget_period: Option<u64>,
    #[command(flatten)]
    pub(super) remote: Remote,
}

pub(crate) async fn start(mut args: StartArgs) -> anyhow::Result<ExitCode> {
    let attachments = sort_files(&mut args);
    let client = args.remote.client()?;
    if let Some(task) = args.task.as_deref().filter(|task| args.file.is_none() && is_workflow_file(task)) {
        bail!("{task} is a workflow, not a task: use `orchestra start --file {task}`");
    }
    let input = values::attach(input(&args, &client, !attachments.is_empty()).await?, &attachments)?;
    if args.dry_run {
        print_files(&input["files"], args.remote.output);
        return Ok(ExitCode::SUCCESS);
    }
    // With a key, the start can be retried safely if the response is lost.
    let key = match &args.idempotency_key {
        Some(key) => key.clone(),
        None => client.start_key().await,
    };
    // Before the request is built, which applies the workflow of --file.
    let records = match &args.inputs {
        Some(path) => Some(inputs::read(path, &declared_inputs(&args, &client).await?)?),
        None => None,
    };
    let sent = args.out.as_ref().and_then(|_| input["files"].as_array().cloned()).unwrap_or_default();
    let body = request(&args, &client, input).await?;
    if let Some(records) = records {
        return inputs::start_all(&client, (records, &key), &body, args.remote.output).await;
    }
    let started = client.call(&sessions::START).idempotency_key(&key).body(&body).send_with_retries().await?;
    // Those of a file were printed when it was applied.
    if args.file.is_none() {
        started.body.warnings.iter().map(String::as_str).for_each(warn);
    }
    let id = started.body.id.to_string();
    if !args.wait {
        match args.remote.output {
            Format::Json => print_json(&started.json),
            Format::Table | Format::Markdown => line(&id),
        }
        return Ok(ExitCode::SUCCESS);
    }
    if args.remote.output != Format::Json {
        line(format!("session {id}"));
    }
    follow(&client, &id, args.remote.output != Format::Json).await?;
    let mut session = client.call(&sessions::GET).path(&id).send_with_retries().await?;
    if session.body.output_url.is_some() {
        let output = client.call(&sessions::OUTPUT).path(&id).send_with_retries().await?;
        (session.body.output, session.json["output"]) = (output.body, output.json);
    }
    finish(&args, &session, &sent)
}

/// Sets the workflow file among those of `--file`, and returns the others. A path that exists is a workflow even if it
/// has a `=`.
fn sort_files(args: &mut StartArgs) -> Vec<Attachment> {
    let conflict = |text: &str| clap::Error::raw(ErrorKind::ArgumentConflict, format!("{text}\n"));
    let mut attachments = Vec::new();
    for path in std::mem::take(&mut args.files) {
        match path.to_str().filter(|_| !path.exists()).and_then(|text| Attachment::parse(text).ok()) {
            Some(_) if args.inputs.is_some() => {
                conflict("--file NAME=PATH cannot be used with --inputs").exit()
            }
            Some(attachment) => attachments.push(attachment),
            None if args.file.is_some() || args.queue.is_some() || args.workflow != "code" => {
                conflict("a workflow's --file cannot be used with another one, --workflow or --queue").exit()
            }
            None => args.file = Some(path),
        }
    }
    attachments
}

/// The source of the command's workflow.
async fn source(args: &StartArgs, client: &Client) -> anyhow::Result<String> {
    let source = match (&args.file, &args.queue) {
        (Some(file), _) => return Ok(compile_file(file, args.profile.as_deref())?.0),
        (None, Some(queue)) => workflow::task(queue),
        (None, None) => {
            client.call(&workflows::GET).path(&args.workflow).send_when_allowed().await?.body.source
        }
    };
    select_profile(&args.workflow, source, args.profile.as_deref())
}

/// The inputs that the workflow of the command declares.
async fn declared_inputs(args: &StartArgs, client: &Client) -> anyhow::Result<workflow::Inputs> {
    Ok(workflow::declared(&source(args, client).await?).inputs)
}

/// The request that starts the session.
async fn request(args: &StartArgs, client: &Client, input: Value) -> anyhow::Result<StartRequest> {
    let mut labels = BTreeMap::new();
    for (key, value) in &args.labels {
        if labels.insert(key.clone(), value.clone()).is_some() {
            bail!("--label {key}=…: given twice");
        }
    }
    if let Some(begin) = args.task.as_ref().and_then(|task| task.lines().next())
        && labels.len() < LABELS_MAX
    {
        // This label lets people tell their sessions apart.
        let end = begin.floor_char_boundary(LABEL_BYTES_MAX);
        labels.entry("task".to_owned()).or_insert_with(|| begin[..end].to_owned());
    }
    let workflow = match (&args.file, &args.queue) {
        _ if args.profile.is_some() => Some(workflow::yaml::parse("", &source(args, client).await?)?.json()),
        (Some(file), _) => {
            let (source, name) = compile_file(file, None)?;
            let applied = client.call(&workflows::APPLY).bytes("application/yaml", source).send().await?;
            print_warnings(&applied.body, file);
            Some(name.into())
        }
        (None, Some(_)) => None,
        (None, None) => Some(args.workflow.as_str().into()),
    };
    Ok(StartRequest {
        workflow,
        queue: args.queue.clone(),
        input,
        labels,
        durability: args.durability.clone(),
        conversation: args.conversation.clone(),
        lock_key: args.lock_key.clone(),
        lock_limit: args.lock_limit.map(u64::from).map(WholeNumber::from),
        lock_hold_ms: args.lock_hold.map(WholeNumber::from),
        if_locked: args.if_locked.clone(),
        priority: args.priority.clone(),
        fairness_key: args.fairness_key.clone(),
        fairness_weight: args.fairness_weight.map(u64::from).map(WholeNumber::from),
        delay_ms: args.delay.map(WholeNumber::from),
        start_at: args.start_at.clone(),
        budget: args.budget.budget()?,
        budget_key: args.budget_key.clone(),
        budget_period_ms: args.budget_period.map(WholeNumber::from),
        ..StartRequest::default()
    })
}

fn is_workflow_file(task: &str) -> bool {
    let path = Path::new(task);
    path.extension().is_some_and(|extension| extension == "yaml" || extension == "yml") && path.is_file()
}

async fn input(args: &StartArgs, client: &Client, has_attachments: bool) -> anyhow::Result<Value> {
    if let Some(input) = &args.input {
        return values::read("--input", input);
    }
    let has_own = (args.file.is_some() || has_attachments) && args.task.is_none() && args.workdir.is_none();
    if has_own || args.queue.is_some() || args.inputs.is_some() {
        return Ok(json!({}));
    }
    let Some(task) = &args.task else {
        let inputs = declared_inputs(args, client).await?;
        return inputs.complete(json!({})).map_err(|missing| {
            let example =
                if args.workflow == "code" { "\"Add a health endpoint\"" } else { "--input '{…}'" };
            anyhow!("{missing}\nworkflow `{}` takes {inputs}: orchestra start {example}", args.workflow)
        });
    };
    let files = match &args.workdir {
        None => Vec::new(),
        Some(root) => {
            let read = workdir::read(root)?;
            let listed = if args.dry_run { usize::MAX } else { LISTED_MAX };
            for skipped in read.skipped.iter().take(listed) {
                warn(&format!("skipped {skipped}"));
            }
            if let Some(more @ 1..) = read.skipped.len().checked_sub(listed) {
                warn(&format!("skipped {more} more; --dry-run lists all of them"));
            }
            read.files
        }
    };
    Ok(json!({"task": task, "files": files, "approve": args.ask_approval}))
}

/// Prints the files that would be sent.
fn print_files(files: &Value, format: Format) {
    let size = |file: &Value| file["content"].as_str().map_or(0, str::len);
    let files: Vec<Value> = files
        .as_array()
        .into_iter()
        .flatten()
        .map(|file| json!({"path": file["path"], "bytes": size(file)}))
        .collect();
    match format {
        Format::Json => print_json(&json!({"files": files})),
        Format::Table | Format::Markdown => {
            table(&["file", "bytes"], files.iter().map(|file| [text(&file["path"]), text(&file["bytes"])]))
        }
    }
}

fn finish(args: &StartArgs, reply: &Reply<Session>, sent: &[Value]) -> anyhow::Result<ExitCode> {
    let session = &reply.body;
    let mut refused = 0;
    if let Some(out) = &args.out {
        let list = if session.output.get("files").is_some() { "/files" } else { "" };
        let files = session.output.pointer(list).and_then(Value::as_array);
        for (index, file) in files.into_iter().flatten().enumerate() {
            if is_reverted(file) {
                warn(&format!("reverted {}: it was not approved, so it is not written", text(&file["path"])));
                continue;
            }
            let (Some(path), Some(content)) = (file["path"].as_str(), file["content"].as_str()) else {
                if !file["error"].is_null() {
                    refused += 1;
                    warn(&format!(
                        "a result file was not written: {}",
                        file["error"]["message"].as_str().unwrap_or("?")
                    ));
                }
                continue;
            };
            match workdir::write(out, path, content, sent) {
                Ok(at) if args.remote.output != Format::Json => {
                    let approved = file["approved"].as_bool() != Some(false);
                    line(format!(
                        "  {} {}",
                        if approved { "wrote" } else { "wrote (not approved)" },
                        at.display()
                    ));
                }
                Ok(_) => {}
                Err(error) => {
                    refused += 1;
                    let save =
                        format!("sessions save {} PATH --at {list}/{index}/content", session.summary.id);
                    warn(&format!("{error:#}; `orchestra {save}` writes the result elsewhere"));
                }
            }
        }
    }
    let status = session.summary.status;
    match args.remote.output {
        Format::Json => print_json(&reply.json),
        Format::Table | Format::Markdown => {
            if let Some(answer) = answer(&session.output, args.out.is_some()) {
                let save = format!("{} PATH", session.summary.id);
                line(format!("output:\n{}", bounded(format_answer(&answer, args.remote.output), &save)));
            }
            let usage = &session.summary.usage;
            line(format!(
                "{status}: {} steps, {} tokens in, {} out, {:.6} USD",
                usage.steps,
                usage.tokens_in,
                usage.tokens_out,
                usage.cost_microusd as f64 / 1e6
            ));
            if session.steps.iter().filter_map(|step| step.models.as_ref()).any(|models| models.simulated) {
                line("SIMULATED: the responses in this session are fake; no model was called");
            }
            if let Some(error) = &session.summary.error {
                line(format!("error: {}", message(&error.message)));
            }
        }
    }
    Ok(if *status == SessionStatus::Completed && refused == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(3)
    })
}

/// Whether the workflow has given up its changes to a file.
fn is_reverted(file: &Value) -> bool {
    file["path"].is_string() && file["reverted"] == true && file["approved"] == false
}

/// What there is to print of an output: with --out, not the files, which have been written or reported.
fn answer(output: &Value, has_out: bool) -> Option<Value> {
    let is_file = |file: &Value| {
        file["path"].is_string() && file["content"].is_string()
            || !file["error"].is_null()
            || is_reverted(file)
    };
    let are_written =
        |files: &Value| has_out && files.as_array().is_some_and(|files| files.iter().all(is_file));
    match output {
        Value::Object(fields) if are_written(&output["files"]) => {
            let mut others = fields.clone();
            others.retain(|name, _| name != "files");
            (!others.is_empty()).then(|| others.into())
        }
        _ => (!output.is_null() && !are_written(output)).then(|| output.clone()),
    }
}

/// Formats a text as it is, and any other value as JSON.
fn format_answer(answer: &Value, format: Format) -> String {
    // Scripts look for lines that begin like these.
    const OWN_LINES: [&str; 6] = ["session ", "completed:", "failed:", "canceled:", "error:", "SIMULATED:"];
    match answer.as_str() {
        None => pretty(answer),
        Some(text) if format == Format::Markdown => format!("{}\n", message(text)),
        Some(text) if text.lines().any(|line| OWN_LINES.iter().any(|own| line.starts_with(own))) => {
            format!("    {}", message(text))
        }
        Some(text) => text.trim_end().to_owned(),
    }
}
