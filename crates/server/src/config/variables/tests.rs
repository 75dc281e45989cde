use std::num::{NonZeroU32, NonZeroU64};

use super::*;
use crate::config::{Config, LogFormat};

const PROVIDER: &str =
    "[roles]\ndefault = ['p/m']\n[providers.p]\nwire = 'openai'\nbase_url = 'http://127.0.0.1:1/'\n";

/// From `NAME=value`, separated by spaces.
fn environment(variables: &str) -> Environment {
    let pairs = variables.split_whitespace().map(|variable| variable.split_once('=').unwrap());
    Environment(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

fn load(text: &str, variables: &str) -> Config {
    let config = Config::complete(text, &environment(variables)).unwrap();
    config.check().unwrap();
    config
}

#[test]
fn variables_of_similar_systems_keep_their_units() {
    let config = load(
        PROVIDER,
        "ORCHESTRA_INSTANCE_ID=orch-1 ORCHESTRA_MAX_CONCURRENCY=3 ORCHESTRA_CACHE_TTL=14400 REDIS_DEFAULT_TTL=3600 \
         ORCHESTRA_TIMEOUT=300000 ORCHESTRA_MAX_REQUESTS_PER_MINUTE=60 ORCHESTRA_RATE_LIMIT_WINDOW=30000 \
         AGENTEXEC_GRACEFUL_SHUTDOWN_TIMEOUT=20#seconds LOG_LEVEL=WARNING LOG_FORMAT=JSON \
         LOG_DESTINATION=file:///var/log/agents.log REDIS_URL=redis+sentinel://:password@a:26379,b:26379/mymaster/0",
    );
    assert!(config.origins.warnings().is_empty(), "{:?}", config.origins);
    assert_eq!((config.node.name.as_str(), config.node.drain_seconds), ("orch-1", 20));
    assert_eq!(config.providers["p"].concurrency, 3);
    assert_eq!(
        (config.cache.max_age_seconds, config.cache.shared_max_age_seconds),
        (14_400, NonZeroU64::new(3_600))
    );
    assert_eq!(config.capacity.minutes, NonZeroU32::new(5));
    assert_eq!(config.limits.per_tenant_per_minute, NonZeroU32::new(120));
    assert_eq!((config.log.level.as_str(), config.log.format), ("warn,openraft=error", LogFormat::Json));
    assert_eq!(config.log.file, Some("/var/log/agents.log".into()));
    assert_eq!(config.redis.unwrap().url_env.as_deref(), Some("REDIS_URL"));

    let config = load(
        "",
        "ORKA_MAX_CONCURRENT_REQUESTS=100 ORCHESTRA_TIMEOUT=1 LOG_DESTINATION=https://logs.example/",
    );
    assert_eq!(config.simulated.concurrency.unwrap().get(), 100);
    assert_eq!(config.capacity.minutes, NonZeroU32::new(1));
    assert_eq!(config.log.url.as_deref(), Some("https://logs.example/"));
}

#[test]
fn the_file_wins_over_variables_and_the_record_says_so() {
    let text = "[cache]\nmax_age_seconds = 7200\n[redis]\nurl = 'redis://file'";
    let config =
        load(text, "ORCHESTRA_CACHE_TTL=5 REDIS_URL=redis://other LOG_LEVEL=debug ORCHESTRA_LOG_LEVEL=warn");
    assert_eq!(config.cache.max_age_seconds, 7_200);
    assert_eq!(
        config.origins.notes(),
        [
            "redis.url is set by the file, which wins over REDIS_URL",
            "cache.max_age_seconds is set by the file, which wins over ORCHESTRA_CACHE_TTL",
            "log.level is set by ORCHESTRA_LOG_LEVEL",
            "log.level is set by ORCHESTRA_LOG_LEVEL, which wins over LOG_LEVEL",
        ]
    );
    let redis = load("[redis]\ntimeout_ms = 9", "REDIS_URL=redis://other").redis.unwrap();
    assert_eq!((redis.timeout_ms, redis.url_env.as_deref()), (9, Some("REDIS_URL")));
}

#[test]
fn a_redis_cluster_gets_the_password_of_the_url_which_is_never_shown() {
    let config =
        load("", "REDIS_CLUSTER_ENABLED=true REDIS_CLUSTER_NODES=a:1,b:2 REDIS_URL=rediss://u:canary@c/3");
    assert!(!config.print().contains("canary"));
    assert_eq!(config.redis.unwrap().url.as_deref(), Some("rediss+cluster://u:canary@a:1,b:2"));
    assert_eq!(load("", "REDIS_CLUSTER_ENABLED=false REDIS_CLUSTER_NODES=a:1").redis, None);
}

#[test]
fn a_value_that_cannot_be_used_is_a_warning_and_changes_nothing() {
    for variable in [
        "LOG_LEVEL=verbose",
        "LOG_FORMAT=%(message)s",
        "LOG_DESTINATION=syslog://canary@host",
        "REDIS_URL=redis://:canary@host?ssl=true",
        "REDIS_URL_FILE=/nowhere",
        "REDIS_CLUSTER_ENABLED=true",
        "REDIS_CLUSTER_NODES=a:1",
        "REDIS_DEFAULT_TTL=-1",
        "ORCHESTRA_MAX_CONCURRENCY=0",
        "ORCHESTRA_TIMEOUT=5m",
        "ORCHESTRA_RATE_LIMIT_WINDOW=60000",
    ] {
        let config = load("", variable);
        let [warning] = config.origins.warnings() else { panic!("{variable}: {:?}", config.origins) };
        let name = variable.split('=').next().unwrap().trim_end_matches("_FILE");
        assert!(warning.contains(name) && !warning.contains("canary"), "{warning}");
        assert_eq!(Config { origins: config.origins.clone(), ..Config::default() }, config);
    }
    assert_eq!(load("", "REDIS_URL= LOG_LEVEL="), Config::default());
}

#[test]
fn variables_that_nothing_reads_are_named_except_service_links() {
    let environment = environment(
        "ORCHESTRA_SERVICE_HOST=10.0.0.1 ORCHESTRA_SERVICE_PORT_HTTP=7100 ORCHESTRA_PORT=tcp://10.0.0.1:7100 \
         ORCHESTRA_ROUTER_PORT_7000_TCP_ADDR=10.0.0.2 ORCHESTRA_HTTP_PORT=80 ORCHESTRA_URL=u AGENTEXEC_TYPO=1 \
         ORCHESTRA_TIMEOUT=1 ORCHESTRA_RECOVERY_TIMEOUT=1 DATABASE_URL=canary OPENAI_API_KEY=canary HOME=/",
    );
    assert_eq!(unknown(&environment, &["ORCHESTRA_URL"]), ["AGENTEXEC_TYPO", "ORCHESTRA_HTTP_PORT"]);
    let names = |named: &[String], has_providers: bool| -> Vec<String> {
        let groups = ignored(&environment, named, has_providers);
        groups.iter().map(|group| group.split(' ').next().unwrap().to_owned()).collect()
    };
    assert_eq!(names(&[], false), ["DATABASE_URL", "ORCHESTRA_RECOVERY_TIMEOUT", "OPENAI_API_KEY"]);
    assert_eq!(names(&["DATABASE_URL".to_owned()], true), ["ORCHESTRA_RECOVERY_TIMEOUT"]);
}
