//! Load definitions: `loadtest/scenarios/*.toml`, or a user's file.
//!
//! With `rate` instead of `clients`, the duration of a session counts from the moment it was due, so a stall counts for
//! every session that should have started meanwhile. A run fails if a session fails, if its second half differs from
//! the first by more than `drift_max`, or if the cluster reports an objective as breached.

use std::{fmt::Write as _, path::Path};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

/// Built-in scenarios by name.
const BUILT_IN: [(&str, &str); 10] = [
    ("one", include_str!("../../scenarios/one.toml")),
    ("three", include_str!("../../scenarios/three.toml")),
    ("nine", include_str!("../../scenarios/nine.toml")),
    ("workers", include_str!("../../scenarios/workers.toml")),
    ("payload", include_str!("../../scenarios/payload.toml")),
    ("fan-out", include_str!("../../scenarios/fan-out.toml")),
    ("long", include_str!("../../scenarios/long.toml")),
    ("signals", include_str!("../../scenarios/signals.toml")),
    ("mixed", include_str!("../../scenarios/mixed.toml")),
    ("soak", include_str!("../../scenarios/soak.toml")),
];
/// Queue of the tasks that this program does itself.
pub(crate) const QUEUE: &str = "load";
/// Maximum payload. Values in the state machine are limited to 256 KiB.
const PAYLOAD_MAX: usize = 200_000;

/// A load.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scenario {
    /// Its name.
    #[serde(skip)]
    pub(crate) name: String,
    /// Its purpose, in one sentence.
    pub(crate) about: String,
    /// Concurrent sessions in a closed loop: each one is followed by the next.
    #[serde(default = "default_clients")]
    pub(crate) clients: usize,
    /// Sessions started per second in an open loop, whether or not earlier ones have ended. Replaces `clients`.
    pub(crate) rate: Option<f64>,
    /// Warm-up, in seconds.
    #[serde(default = "default_warm_up")]
    pub(crate) warm_up_seconds: u64,
    /// Measured time, in seconds.
    #[serde(default = "default_seconds")]
    pub(crate) seconds: u64,
    /// Maximum difference between the rates of the second and the first half, as a share.
    #[serde(default = "default_drift")]
    pub(crate) drift_max: f64,
    /// What sessions do. Several kinds are mixed according to their shares.
    pub(crate) work: Vec<Work>,
}

/// A kind of session.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Work {
    /// Its name.
    pub(crate) name: String,
    /// Relative frequency among the kinds.
    #[serde(default = "one")]
    pub(crate) share: u32,
    /// Number of sequential steps.
    #[serde(default = "one")]
    pub(crate) steps: u32,
    /// Who does the steps.
    #[serde(default)]
    pub(crate) done_by: DoneBy,
    /// Size of the input in bytes. Tasks pass it on.
    #[serde(default = "default_payload")]
    pub(crate) payload_bytes: usize,
    /// Number of items processed concurrently after the steps.
    #[serde(default)]
    pub(crate) fan_out: u32,
    /// Number of signals that the session waits for at the end. The client sends them.
    #[serde(default)]
    pub(crate) signals: u32,
}

/// Who does the steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DoneBy {
    /// An agent, that is, a model vendor.
    #[default]
    Agent,
    /// An external worker: this program.
    Task,
    /// The node itself.
    Value,
}

fn default_clients() -> usize {
    32
}

fn default_warm_up() -> u64 {
    3
}

fn default_seconds() -> u64 {
    20
}

fn default_drift() -> f64 {
    0.15
}

fn default_payload() -> usize {
    100
}

fn one() -> u32 {
    1
}

impl Scenario {
    /// Loads a built-in scenario by name, or one from a file.
    ///
    /// # Errors
    ///
    /// The scenario does not exist or is invalid.
    pub(crate) fn load(source: &str) -> anyhow::Result<Self> {
        let built_in = BUILT_IN.iter().find(|(name, _)| *name == source);
        let (name, text) = match built_in {
            Some((name, text)) => ((*name).to_owned(), (*text).to_owned()),
            None => {
                let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
                let text = std::fs::read_to_string(source)
                    .with_context(|| format!("{source} is neither a file nor one of {}", names.join(", ")))?;
                (Path::new(source).file_stem().unwrap_or_default().to_string_lossy().into_owned(), text)
            }
        };
        let mut scenario: Self = toml::from_str(&text).with_context(|| format!("scenario {source}"))?;
        scenario.name = name;
        scenario.check().with_context(|| format!("scenario {source}"))?;
        Ok(scenario)
    }

    /// Checks the values, including those overridden on the command line.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(!self.work.is_empty(), "no [[work]] section: at least one is required");
        ensure!((1..=10_000).contains(&self.clients), "clients is {}, must be 1 to 10,000", self.clients);
        ensure!((1..=86_400).contains(&self.seconds), "seconds is {}, must be 1 to 86,400", self.seconds);
        let rate_is_valid = self.rate.is_none_or(|rate| (0.01..=100_000.0).contains(&rate));
        ensure!(rate_is_valid, "rate must be 0.01 to 100,000");
        ensure!(self.drift_max > 0.0, "drift_max must be greater than 0");
        for work in &self.work {
            let Work { name, share, steps, payload_bytes, fan_out, signals, .. } = work;
            let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
            let name_is_valid = !name.is_empty() && name.chars().all(is_allowed);
            ensure!(name_is_valid, "name {name:?} must consist of a-z, 0-9 and -");
            ensure!((1..=1_000).contains(share), "share of {name} is {share}, must be 1 to 1,000");
            ensure!(*steps <= 1_000, "steps of {name} is {steps}, must be at most 1,000");
            ensure!(steps + fan_out + signals > 0, "{name} does nothing");
            ensure!(
                *payload_bytes <= PAYLOAD_MAX,
                "payload_bytes of {name} is {payload_bytes}, must be at most {PAYLOAD_MAX}"
            );
            ensure!(*fan_out <= 1_000, "fan_out of {name} is {fan_out}, must be at most 1,000");
            ensure!(*signals <= 100, "signals of {name} is {signals}, must be at most 100");
        }
        Ok(())
    }
}

impl Work {
    /// Name of its workflow.
    pub(crate) fn workflow(&self) -> String {
        format!("load-{}", self.name)
    }

    /// Number of steps per session that are done by an agent, a worker or the node; waits do not count.
    pub(crate) fn steps_per_session(&self) -> u32 {
        self.steps + self.fan_out
    }

    /// Source of its workflow.
    pub(crate) fn source(&self) -> String {
        let action = |input: &str| match self.done_by {
            DoneBy::Agent => format!("agent: {{role: executor, prompt: '{{{{ {input} }}}}'}}"),
            DoneBy::Task => format!("task: {{queue: {QUEUE}, input: {input}}}"),
            DoneBy::Value => format!("value: {input}"),
        };
        let mut source = format!("name: {}\nsteps:\n", self.workflow());
        // Writing to a string cannot fail.
        for step in 0..self.steps {
            let _ = writeln!(source, "  - {{id: step{step}, {}}}", action("input.text"));
        }
        if self.fan_out > 0 {
            let items: Vec<String> = (0..self.fan_out).map(|item| item.to_string()).collect();
            let _ = writeln!(
                source,
                "  - id: items\n    map:\n      items: '[{}]'\n      parallel: {}\n      steps:\n        - {{id: item, {}}}",
                items.join(", "),
                self.fan_out,
                action("item")
            );
        }
        for signal in 0..self.signals {
            let _ = writeln!(source, "  - {{id: wait{signal}, wait: {{signal: go-{signal}}}}}");
        }
        source
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_scenarios_load_and_their_workflows_compile() {
        for (name, _) in BUILT_IN {
            let scenario = Scenario::load(name).unwrap_or_else(|error| panic!("{name}: {error:#}"));
            assert_eq!(scenario.name, name);
            for work in &scenario.work {
                for done_by in [DoneBy::Agent, DoneBy::Task, DoneBy::Value] {
                    let source = Work { done_by, ..work.clone() }.source();
                    let compiled = workflow::compile(name, &source);
                    assert!(compiled.is_ok(), "{source}\n{:?}", compiled.err());
                }
            }
        }
    }

    #[test]
    fn invalid_scenarios_are_rejected_with_the_allowed_values() {
        let error = |text: &str| {
            let scenario: Result<Scenario, _> = toml::from_str(text);
            match scenario {
                Ok(scenario) => scenario.check().err().map(|error| error.to_string()).unwrap_or_default(),
                Err(error) => error.to_string(),
            }
        };
        let with = |work: &str| error(&format!("about = ''\n[[work]]\nname = 'a'\n{work}"));
        assert_eq!(with(""), "");
        for (work, expected) in [
            ("share = 0", "share of a is 0, must be 1 to 1,000"),
            ("steps = 0", "a does nothing"),
            ("payload_bytes = 1_000_000", "at most 200000"),
            ("done_by = 'magic'", "unknown variant `magic`"),
            ("stepps = 3", "unknown field `stepps`"),
        ] {
            assert!(with(work).contains(expected), "{work}: {}", with(work));
        }
        assert!(error("about = ''\nwork = []").contains("at least one is required"));
        let error = Scenario::load("nonsense").map(|_| ()).map_err(|error| format!("{error:#}"));
        assert!(error.is_err_and(|error| error.contains("neither a file nor one of one, three")));
    }
}
