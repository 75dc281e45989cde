//! Follows a session until it ends: shows its progress, and the approvals and signals that it is waiting for.

use std::{
    collections::BTreeSet,
    io::{IsTerminal as _, Write as _},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::{
    client::Client,
    output::{line, text, warn},
};

/// Maximum number of lines shown of a value to approve.
const SHOWN_LINES: usize = 40;

/// Follows a session until it ends. On a terminal, asks the user to decide pending approvals. Prints no progress
/// unless `shown`, so that programs can parse the output.
pub(super) async fn follow(client: &Client, id: &str, shown: bool) -> anyhow::Result<()> {
    let mut progress = Progress::new(shown);
    let bar = progress.bar.clone();
    let (waits, waiting) = mpsc::unbounded_channel();
    let mut latest = Value::Null;
    let following = client.follow(id, 0, |event| {
        match event["type"].as_str() {
            Some("step_completed") => latest = event["data"]["output"].clone(),
            // The receiver may be gone.
            Some("wait_started" | "task_suspended") => drop(waits.send(Some(latest.clone()))),
            Some("reset") => drop(waits.send(None)),
            _ => {}
        }
        progress.event(event);
        Ok(())
    });
    tokio::select! {
        ended = following => ended?,
        () = handle_waits(client, id, waiting, bar.as_ref()) => {}
    }
    progress.end();
    Ok(())
}

/// Whenever the session starts to wait for an approval or a signal, asks for the decision or prints the
/// command to run. Never returns.
async fn handle_waits(
    client: &Client,
    id: &str,
    mut waiting: mpsc::UnboundedReceiver<Option<Value>>,
    bar: Option<&ProgressBar>,
) {
    let interactive = bar.filter(|_| std::io::stdin().is_terminal());
    let mut announced = BTreeSet::new();
    while let Some(latest) = waiting.recv().await {
        let Some(latest) = latest else {
            // A takeover has lost events, and perhaps a decision with them.
            announced.clear();
            continue;
        };
        let Ok(described) = client.get(&format!("/v1/sessions/{id}/describe")).await else { continue };
        for step in described["coming"].as_array().into_iter().flatten() {
            let name = text(&step["step"]);
            let what = match step["signal"].as_str() {
                Some(signal) => {
                    format!("{name} is waiting for a signal: orchestra sessions signal {id} {signal} [JSON]")
                }
                None if step["approval"] == true => {
                    format!("{name} is waiting for approval: orchestra sessions approve {id} --step {name}")
                }
                None => continue,
            };
            if !announced.insert(what.clone()) {
                continue;
            }
            let decided = match interactive {
                Some(bar) if step["approval"] == true => ask(client, id, &name, &latest, bar).await,
                _ => false,
            };
            match bar {
                _ if decided => {}
                Some(bar) => bar.println(&what),
                None => warn(&what),
            }
        }
    }
    std::future::pending().await
}

/// Asks the user to approve a step. Returns whether the step has been decided.
async fn ask(client: &Client, id: &str, step: &str, latest: &Value, bar: &ProgressBar) -> bool {
    bar.set_draw_target(ProgressDrawTarget::hidden());
    let shown = serde_json::to_string_pretty(latest).unwrap_or_default();
    let mut prompt = shown.lines().take(SHOWN_LINES).collect::<Vec<_>>().join("\n");
    if shown.lines().count() > SHOWN_LINES {
        prompt.push_str("\n… (truncated; `orchestra sessions events` shows all of it)");
    }
    // Fails on a closed terminal, which cannot answer either.
    let _ = write!(std::io::stderr(), "{prompt}\n{step}: approve this? [y/n, Enter to decide later] ");
    let typed = read_line().await.unwrap_or_default();
    let decision = match typed.trim().to_lowercase().as_str() {
        "y" | "yes" => Some(json!({"step": step, "decision": "approve"})),
        "n" | "no" => Some(json!({"step": step, "decision": "reject", "reason": "rejected at the terminal"})),
        _ => None,
    };
    let decided = match decision {
        Some(decision) => client.post(&format!("/v1/sessions/{id}/approve"), &decision).await.map(|_| true),
        None => Ok(false),
    };
    bar.set_draw_target(ProgressDrawTarget::stderr());
    decided.unwrap_or_else(|error| {
        bar.println(format!("{error:#}"));
        // Someone else may have decided in the meantime.
        true
    })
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
            if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        Self { bar, lines: shown && !terminal, done: 0, tokens: 0, cost_microusd: 0 }
    }

    fn event(&mut self, event: &Value) {
        let (kind, step) =
            (event["type"].as_str().unwrap_or_default(), event["step"].as_str().unwrap_or_default());
        let code = || event["data"]["error"]["code"].as_str().unwrap_or_default();
        let text = match kind {
            "step_completed" => format!("done    {step}"),
            "step_failed" if event["data"]["retry_at"].is_null() => format!("failed  {step}: {}", code()),
            "step_failed" => format!("retry   {step}: {}", code()),
            "step_redispatched" => format!("rerun   {step}"),
            "wait_started" | "task_suspended" => format!("waiting {step}"),
            "result_saved" => {
                format!("saved   {step}: {}", event["data"]["name"].as_str().unwrap_or_default())
            }
            "session_queued" => "queued".to_owned(),
            "session_admitted" => "started".to_owned(),
            "recovery_started" => format!("recover {step}"),
            "reset" => return (self.done, self.tokens, self.cost_microusd) = (0, 0, 0),
            _ => return,
        };
        self.done += u64::from(kind == "step_completed");
        let usage = &event["data"]["report"];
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
            line(format!("  {text}"));
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
