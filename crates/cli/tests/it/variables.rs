//! A node in the environment of a similar system.

use std::{fs, process::Command};

use serde_json::json;
use testkit::{RedisServer, binary, wait_until};

use crate::fixture::{Fixture, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_follows_the_variables_of_similar_systems_and_logs_what_counted() {
    let (redis, temp) = (RedisServer::start(&[]).await.unwrap(), tempfile::tempdir().unwrap());
    let file = temp.path().join("agents.log");
    let (url, destination) = (format!("redis://{}", redis.address()), format!("file://{}", file.display()));
    let variables = [
        ("REDIS_URL", url.as_str()),
        ("REDIS_DEFAULT_TTL", "100"),
        ("ORCHESTRA_CACHE_TTL", "5"),
        ("ORCHESTRA_LOG", "info,openraft=error"),
        ("LOG_LEVEL", "verbose"),
        ("LOG_DESTINATION", destination.as_str()),
        ("DATABASE_URL", "postgresql://user:canary@db/agents"),
        ("ORCHESTRA_PORT", "tcp://10.0.0.1:7100"),
        ("AGENTEXEC_TYPO", "1"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let node = Fixture::with_env("[cache]\nmax_age_seconds = 7200\n", &variables).await;

    // Answers from before the node has connected to Redis do not get there.
    let mut number = 0;
    let key = wait_until("an answer in Redis", TIMEOUT, async || {
        number += 1;
        let agent = json!({"role": "executor", "prompt": format!("Question {number}"), "cache": true});
        let id = node
            .start_inline(&json!({"name": "w", "steps": [{"id": "a", "agent": agent}]}), &json!(null))
            .await;
        node.until(&id, &["completed"]).await;
        redis.run(&["KEYS", "orchestra:answer:*"]).ok()?.split_whitespace().next().map(str::to_owned)
    });
    let key = key.await.unwrap();
    let seconds: i64 = redis.run(&["TTL", key.as_str()]).unwrap().trim().parse().unwrap();
    assert!((6..=100).contains(&seconds), "{seconds}");

    let log = wait_until("the log file", TIMEOUT, async || {
        fs::read_to_string(&file).ok().filter(|log| log.contains("DATABASE_URL"))
    });
    let log = log.await.unwrap();
    for once in [
        "redis.url_env is set by REDIS_URL",
        "cache.max_age_seconds is set by the file, which wins over ORCHESTRA_CACHE_TTL",
        "ignoring LOG_LEVEL",
        "DATABASE_URL",
        "AGENTEXEC_TYPO",
    ] {
        assert_eq!(log.matches(once).count(), 1, "{once}: {log}");
    }
    assert!(!log.contains("canary") && !log.contains("ORCHESTRA_PORT"), "{log}");
}

#[test]
fn our_own_variables_still_win_and_those_that_the_file_names_are_known() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("node.toml");
    fs::write(&file, "[log]\nlevel = 'warn'\n[[tokens]]\ntenant = 't'\ntoken_env = 'ORCHESTRA_MINE'\n")
        .unwrap();
    let config = |action: &str| {
        let variables =
            [("ORCHESTRA_LOG", "debug"), ("LOG_LEVEL", "error"), ("ORCHESTRA_MINE_FILE", "token")];
        let mut command = Command::new(binary().unwrap());
        let output = command.args(["config", action]).arg(&file).envs(variables).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let printed = config("print");
    assert!(
        printed.contains("# log.level is set by ORCHESTRA_LOG, which wins over LOG_LEVEL\n"),
        "{printed}"
    );
    assert!(printed.contains("level = \"debug\""), "{printed}");
    assert_eq!(config("check"), "the configuration is valid\n");
}
