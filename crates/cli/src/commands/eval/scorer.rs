//! Lets a program of the user score a session and its trial.

use std::{collections::BTreeMap, path::Path, process::Stdio};

use anyhow::{Context as _, ensure};
use api::sessions::{SCORE, ScoreRequest, Session};
use machine::SessionStatus;
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::{client::Client, commands::scores::number};

/// Stores the scores of those of an original and its trial that have completed.
pub(super) async fn score(client: &Client, program: &Path, sessions: &[Session; 2]) -> anyhow::Result<()> {
    for Session { summary, input, output, .. } in sessions {
        if summary.status.0 != SessionStatus::Completed {
            continue;
        }
        let question = json!({"input": input, "output": output, "original_output": sessions[0].output});
        let scores =
            run(program, &question).await.with_context(|| format!("--scorer {}", program.display()))?;
        // A person may have given the original that score.
        let is_new = |name: &String| summary.trial.is_some() || !summary.scores.contains_key(name);
        for (name, value) in scores.into_iter().filter(|(name, _)| is_new(name)) {
            let request = ScoreRequest { name, value: Some(value), comment: String::new() };
            client.call(&SCORE).path(summary.id).body(&request).send_when_allowed().await?;
        }
    }
    Ok(())
}

async fn run(program: &Path, question: &Value) -> anyhow::Result<BTreeMap<String, f64>> {
    let mut command = Command::new(program);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let (mut stdin, text) = (child.stdin.take().context("it has no standard input")?, question.to_string());
    // It need not read all of that.
    let write = async move { drop(stdin.write_all(text.as_bytes()).await) };
    let ((), ended) = tokio::join!(write, child.wait_with_output());
    let ended = ended?;
    ensure!(ended.status.success(), "it has ended with {}", ended.status);
    let expected = r#"expected it to print an object of numbers, such as {"correct": 1}"#;
    let scores: BTreeMap<String, Value> = serde_json::from_slice(&ended.stdout).context(expected)?;
    scores.into_iter().map(|(name, value)| Ok((name, number(&value).context(expected)?))).collect()
}
