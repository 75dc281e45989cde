//! Follows a session until it ends: shows its progress, and the approvals and signals that it is waiting for.

use std::{collections::BTreeSet, io::IsTerminal as _, time::Duration};

use api::{
    approvals::{APPROVE, ApproveRequest},
    events::Event,
    sessions::{DESCRIBE, DescribeQuery, PendingStep},
};
use futures_util::{FutureExt as _, future::FusedFuture as _};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::sync::{mpsc, oneshot};

use super::{
    inbox::whole_value,
    stream::{HeldLines, show_tokens},
};
use crate::{
    client::{Client, Problem, Streamed},
    output::{escape, floods, fragment, prompt, text, warn},
};

/// How long the last tokens may take, once the session has ended.
const TOKENS_TIMEOUT: Duration = Duration::from_secs(2);

/// Why it is time to look at what a session is waiting for.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// A step has begun to wait.
    Waiting,
    /// Steps that were announced may wait anew: the session was retried, or a takeover has lost a decision.
    Restarted,
}

/// Follows a session until it ends. On a terminal, asks the user to decide pending approvals. Prints no progress
/// and no tokens unless `shown`, so that programs can parse the output.
pub(super) async fn follow(client: &Client, id: &str, shown: bool) -> anyhow::Result<()> {
    let mut progress = Progress::new(shown);
    let (bar, held) = (progress.bar.clone(), HeldLines::default());
    let (waits, waiting) = mpsc::unbounded_channel();
    let following = client.follow(id, 0, |item, _| {
        let change = match item {
            Streamed::Reset => {
                progress.reset();
                Change::Restarted
            }
            Streamed::Event(event) => {
                progress.event(event, &held);
                match &*event.kind {
                    "wait_started" | "task_suspended" | "task_waiting" => Change::Waiting,
                    "session_paused" => {
                        let hint =
                            format!("the session is paused: `orchestra sessions describe {id}` says why");
                        return tell(bar.as_ref(), &hint);
                    }
                    "session_retried" => Change::Restarted,
                    _ => return,
                }
            }
        };
        // The receiver may be gone.
        let _ = waits.send(change);
    });
    let tokens = async {
        if shown {
            show_tokens(client, id, bar.as_ref(), &held).await;
        }
    };
    let mut tokens = Box::pin(tokens.fuse());
    tokio::select! {
        ended = following => ended?,
        () = handle_waits(client, id, waiting, bar.as_ref()) => {}
        () = tokens.as_mut().then(|()| std::future::pending::<()>()) => {}
    }
    if !tokens.is_terminated() && tokio::time::timeout(TOKENS_TIMEOUT, tokens).await.is_err() {
        prompt("\n");
        fragment(&held.release(false));
    }
    progress.end();
    Ok(())
}

/// Whenever the session starts to wait for an approval or a signal, asks for the decision or prints the
/// command to run. Never returns.
async fn handle_waits(
    client: &Client,
    id: &str,
    mut changes: mpsc::UnboundedReceiver<Change>,
    bar: Option<&ProgressBar>,
) {
    let is_interactive = std::io::stdin().is_terminal();
    let mut announced = BTreeSet::new();
    // One description answers all changes so far.
    let mut received = Vec::new();
    while changes.recv_many(&mut received, usize::MAX).await > 0 {
        if received.drain(..).any(|change| change == Change::Restarted) {
            announced.clear();
        }
        'described: loop {
            let waits = waits(client, id).await.unwrap_or_else(|error| {
                tell(bar, &format!("cannot find out what the session is waiting for: {error:#}"));
                Vec::new()
            });
            for step in &waits {
                let wait = (step.path.clone(), step.attempt, step.signal.clone(), digest(step));
                if !announced.insert(wait) {
                    continue;
                }
                // Nobody is asked about a value that could not be fetched.
                let value = match &step.shown {
                    Some(shown) => whole_value(client, shown)
                        .await
                        .inspect_err(|error| tell(bar, &format!("{error:#}")))
                        .ok(),
                    None => None,
                };
                if let Some(question) = step.shown.as_ref().and_then(|shown| shown.prompt.as_ref()) {
                    tell(bar, &format!("{} asks: {}", text(&step.path), text(question)));
                }
                if value.as_deref().is_some_and(floods) {
                    let save = format!("orchestra sessions save {id} PATH --approval {}", step.number);
                    tell(
                        bar,
                        &instructions(id, step, Some(&format!("the value is too long to show: {save}"))),
                    );
                    continue;
                }
                let (Some(bar), Some(value)) = (bar.filter(|_| is_interactive), &value) else {
                    tell(bar, &instructions(id, step, value.as_deref()));
                    continue;
                };
                if !ask(client, id, step, value, bar).await {
                    tell(Some(bar), &instructions(id, step, None));
                }
                // While a person thinks, others may decide the remaining steps.
                continue 'described;
            }
            break;
        }
    }
    std::future::pending().await
}

/// The steps that wait for an approval or a signal.
async fn waits(client: &Client, id: &str) -> anyhow::Result<Vec<PendingStep>> {
    let (mut steps, mut query) = (Vec::new(), DescribeQuery::default());
    loop {
        let page = client.call(&DESCRIBE).path(id).query(&query).send_when_allowed().await?.body;
        steps.extend(page.pending.into_iter().filter(|step| step.approval || step.signal.is_some()));
        query.cursor = page.next_cursor;
        if query.cursor.is_none() {
            return Ok(steps);
        }
    }
}

fn digest(step: &PendingStep) -> Option<String> {
    step.shown.as_ref().map(|shown| shown.digest.to_string())
}

/// Names the command that ends the wait of a step.
fn instructions(id: &str, step: &PendingStep, value: Option<&str>) -> String {
    let name = &step.path;
    if let Some(signal) = step.signal.as_deref().map(escape::shell) {
        return format!("{name} is waiting for a signal: orchestra sessions signal {id} {signal} [JSON]");
    }
    let digest = digest(step).map(|digest| format!(" --digest {digest}")).unwrap_or_default();
    let command = format!("orchestra sessions approve {id} --step {}{digest}", escape::shell(name));
    let value = value.map(|value| format!("\n{value}")).unwrap_or_default();
    format!("{name} is waiting for approval: {command}{value}")
}

/// Prints a message above the progress line, or as a warning if there is none.
fn tell(bar: Option<&ProgressBar>, message: &str) {
    match bar {
        Some(bar) => bar.suspend(|| prompt(&format!("{message}\n"))),
        None => warn(message),
    }
}

/// Shows the whole value of an approval, and asks the user to decide. Returns whether this approval is over.
async fn ask(client: &Client, id: &str, step: &PendingStep, value: &str, bar: &ProgressBar) -> bool {
    bar.set_draw_target(ProgressDrawTarget::hidden());
    let name = text(&step.path);
    prompt(&format!("\n{value}\n{name}: approve this? [y/n, Enter to decide later] "));
    let typed = read_line().await.unwrap_or_default();
    bar.set_draw_target(ProgressDrawTarget::stderr());
    let (decision, reason) = match typed.trim().to_lowercase().as_str() {
        "y" | "yes" => ("approve".to_owned(), String::new()),
        "n" | "no" => ("reject".to_owned(), "rejected at the terminal".to_owned()),
        _ => return false,
    };
    let body =
        ApproveRequest { decision, reason, step: Some(step.path.clone()), digest: digest(step), value: None };
    let Err(error) = client.call(&APPROVE).path(id).body(&body).send().await else { return true };
    tell(Some(bar), &format!("{name}: {error:#}"));
    // The new value gets a question of its own.
    error.downcast_ref().is_some_and(|problem: &Problem| problem.code == "approval_changed")
}

/// Reads a line from standard input, on a thread that does not keep the program from exiting.
async fn read_line() -> Option<String> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = std::io::stdin().read_line(&mut line);
        // The receiver may be gone.
        let _ = sender.send(read.is_ok().then_some(line));
    });
    receiver.await.ok().flatten()
}

/// Progress: a live line on a terminal, one line per event elsewhere.
struct Progress {
    bar: Option<ProgressBar>,
    lines: bool,
    done: u64,
    tokens: u64,
    cost_microusd: u64,
}

impl Progress {
    fn new(shown: bool) -> Self {
        let terminal = std::io::stderr().is_terminal();
        let bar = (shown && terminal).then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{prefix}{spinner} {elapsed} {msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { bar, lines: shown && !terminal, done: 0, tokens: 0, cost_microusd: 0 }
    }

    fn reset(&mut self) {
        (self.done, self.tokens, self.cost_microusd) = (0, 0, 0);
    }

    fn event(&mut self, event: &Event, held: &HeldLines) {
        let (kind, step) = (&*event.kind, text(&event.step));
        let code = || text(&event.data["error"]["code"]);
        let text = match kind {
            "step_completed" => format!("done    {step}"),
            "step_failed" if event.data["retry_at"].is_null() => format!("failed  {step}: {}", code()),
            "step_failed" => format!("retry   {step}: {}", code()),
            "step_redispatched" => format!("rerun   {step}"),
            // A task has one such event for each of its waits.
            "wait_started" if event.data.get("name").is_some() => return,
            "wait_started" | "task_suspended" | "task_waiting" => format!("waiting {step}"),
            "result_saved" => format!("saved   {step}: {}", text(&event.data["name"])),
            "session_queued" => "queued".to_owned(),
            "session_admitted" => "started".to_owned(),
            "recovery_started" => format!("recover {step}"),
            _ => return,
        };
        self.done += u64::from(kind == "step_completed");
        let usage = &event.data["report"];
        let number = |name: &str| usage[name].as_u64().unwrap_or(0);
        self.tokens += number("tokens_in") + number("tokens_out");
        self.cost_microusd += number("cost_microusd");
        if let Some(bar) = &self.bar {
            #[expect(clippy::cast_precision_loss, reason = "only for display")]
            let cost = self.cost_microusd as f64 / 1e6;
            bar.set_message(format!(
                "{} steps done, {} tokens, {cost:.4} USD; {text}",
                self.done, self.tokens
            ));
        } else if self.lines {
            fragment(&held.add(&format!("  {text}")));
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
