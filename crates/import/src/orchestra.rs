//! The other program named Orchestra has one fixed workflow, which is our built-in `code`. Its configuration and its
//! profiles become changes to a copy of that.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use workflow::yaml::{self, Node};

use crate::{
    Kind, Settings,
    names::{duration, identifier, title, verbatim},
    notes::Notes,
};

/// Its roles, and our steps for each.
const ROLES: [(&str, &[&str]); 4] = [
    ("architect", &["plan"]),
    ("executor", &["write"]),
    ("auditor", &["audit", "check"]),
    ("consultant", &["rewrite", "fix"]),
];
/// The variables that nodes read as they are.
const VARIABLES: [&str; 11] = [
    "ORCHESTRA_CACHE_TTL",
    "ORCHESTRA_INSTANCE_ID",
    "ORCHESTRA_LOG_LEVEL",
    "ORCHESTRA_MAX_CONCURRENCY",
    "ORCHESTRA_MAX_REQUESTS_PER_MINUTE",
    "ORCHESTRA_RATE_LIMIT_WINDOW",
    "ORCHESTRA_TIMEOUT",
    "REDIS_CLUSTER_ENABLED",
    "REDIS_CLUSTER_NODES",
    "REDIS_DEFAULT_TTL",
    "REDIS_URL",
];
/// The metrics and thresholds of the built-in alerts.
const ALERTS: [(&str, f64); 5] = [
    ("session.init.time", 5000.0),
    ("cache.hit.rate", 0.6),
    ("memory.usage", 0.85),
    ("recovery.activations", 5.0),
    ("agent.fallback.rate", 0.3),
];

/// A file of `NAME=VALUE` lines as YAML, with the same line numbers; `None` if the text is something else.
pub(crate) fn variables_as_yaml(text: &str) -> Option<String> {
    let line = |line: &str| {
        let line = line.trim().trim_start_matches("export ");
        if line.is_empty() || line.starts_with('#') {
            return Some("\n".to_owned());
        }
        let (name, value) = line.split_once('=').filter(|(name, _)| is_variable(name.trim()))?;
        let value = value.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        Some(format!("{}: {}\n", name.trim(), Value::from(value)))
    };
    text.replace("\r\n", "\n").split(['\n', '\r']).map(line).collect()
}

fn is_variable(name: &str) -> bool {
    !name.is_empty()
        && name.chars().all(|char| char.is_ascii_uppercase() || char.is_ascii_digit() || char == '_')
}

/// What a configuration or a profile says.
#[derive(Clone, Default)]
struct Options {
    is_parallel: Option<bool>,
    concurrency: Option<u64>,
    audits: Option<u64>,
    recoveries: Option<u64>,
    is_cached: Option<bool>,
    cache_seconds: Option<f64>,
    /// Changes to the workflow, by their path in a profile.
    changes: BTreeMap<String, Value>,
}

impl Options {
    fn set(&mut self, steps: &[&str], field: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value.map(Into::into) {
            self.changes.extend(steps.iter().map(|step| (format!("steps.{step}.{field}"), value.clone())));
        }
    }

    /// All changes, with those that depend on several options.
    fn changes(&self) -> BTreeMap<String, Value> {
        let mut all = self.clone();
        let parallel = if self.is_parallel == Some(false) { Some(1) } else { self.concurrency };
        all.set(&["files"], "map.parallel", parallel.or_else(|| self.is_parallel.map(|_| 3)));
        // Every audit but the last is followed by a fix, and then come the attempts of the recovery.
        let repairs = self.audits.unwrap_or(3).saturating_sub(1) + self.recoveries.unwrap_or(3);
        all.set(&["repair"], "loop.max_iterations", Some(repairs.max(1)));
        let cache = self
            .cache_seconds
            .filter(|_| self.is_cached != Some(false))
            .map(|seconds| duration(seconds).into());
        let agents: Vec<&str> = ROLES.iter().flat_map(|(_, steps)| steps.iter().copied()).collect();
        all.set(&agents, "agent.cache", cache.or_else(|| self.is_cached.map(Value::from)));
        all.changes
    }
}

/// Converts all files to one workflow. `environments` gets the variables of each profile.
pub(crate) fn convert(
    sources: &mut [(Notes, Node)],
    settings: &mut Settings,
    environments: &mut BTreeMap<String, String>,
) -> Result<Value, String> {
    let [(name, source)] = workflow::BUILTIN;
    let mut workflow = yaml::parse(name, source).map_err(|errors| errors.to_string())?.json();
    let (mut base, mut profiles) = (Options::default(), Vec::new());
    for (file, (notes, root)) in sources.iter_mut().enumerate() {
        if root.entries().iter().any(|(name, _)| name == "sessionId") {
            return Err(
                notes.error(root, "this is the state of a session; finish it there, or start its task anew")
            );
        }
        for (at, (name, node)) in root.entries().iter().enumerate() {
            if is_variable(name) {
                variable((name, node), &mut base, notes);
            } else if node.peek().as_object().is_some_and(is_profile) {
                profiles.push((name.clone(), file, at));
            }
        }
        read(root, "", &mut workflow, &mut base, (notes, settings));
    }
    let mut done: BTreeMap<String, Options> = BTreeMap::new();
    while !profiles.is_empty() {
        let parent =
            |(_, file, at): &(String, usize, usize)| sources[*file].1.entries()[*at].1.get("inherits").text();
        let is_ready = |profile: &_| {
            parent(profile).is_none_or(|parent| profiles.iter().all(|(name, ..)| name != parent))
        };
        let (name, file, at) = profiles.remove(profiles.iter().position(is_ready).unwrap_or(0));
        let (notes, root) = &mut sources[file];
        let profile = &root.entries()[at].1;
        let parent = profile.get("inherits").text().and_then(|parent| done.get_key_value(parent));
        if parent.is_none() {
            notes.lost(profile.get("inherits"), "expected another profile of these files, and no cycle");
        }
        let mut options = parent.map_or(&base, |(_, options)| options).clone();
        let (inherited, mut changes) = (options.changes(), json!({}));
        if let Some((parent, _)) = parent {
            changes["inherits"] = title(parent).into();
        }
        profile.get("name").text();
        if done.keys().any(|known| title(known) == title(&name)) {
            notes.lost(profile, "replaces an earlier profile with this name");
        }
        read(profile.get("settings"), &format!("_{name}"), &mut workflow, &mut options, (notes, settings));
        let variables = profile.get("environment").entries().iter();
        let lines: String =
            variables.filter_map(|(name, node)| variable((name, node), &mut options, notes)).collect();
        environments.extend((!lines.is_empty()).then(|| (title(&name), lines)));
        for (path, value) in
            options.changes().into_iter().filter(|(path, value)| inherited.get(path) != Some(value))
        {
            *at_path(&mut changes, &path) = value;
        }
        workflow["profiles"][title(&name)] = changes;
        done.insert(name, options);
    }
    for (path, value) in base.changes() {
        *in_workflow(&mut workflow, &path) = value;
    }
    Ok(workflow)
}

fn is_profile(fields: &serde_json::Map<String, Value>) -> bool {
    ["settings", "inherits", "environment"].iter().any(|name| fields.contains_key(*name))
}

fn at_path<'v>(value: &'v mut Value, path: &str) -> &'v mut Value {
    path.split('.').fold(value, |value, key| &mut value[key])
}

/// The value of a workflow that a profile has at this path.
fn in_workflow<'v>(workflow: &'v mut Value, path: &str) -> &'v mut Value {
    fn find(value: &Value, id: &str) -> Option<String> {
        let inside = |key: String, value: &Value| Some(format!("/{key}{}", find(value, id)?));
        match value {
            Value::Object(_) if value["id"] == id => Some(String::new()),
            Value::Object(fields) => fields.iter().find_map(|(key, field)| inside(key.clone(), field)),
            Value::Array(items) => {
                items.iter().enumerate().find_map(|(at, item)| inside(at.to_string(), item))
            }
            _ => None,
        }
    }
    let step = path.strip_prefix("steps.").and_then(|rest| rest.split_once('.'));
    let Some((pointer, rest)) = step.and_then(|(id, rest)| Some((find(workflow, id)?, rest))) else {
        return at_path(workflow, path);
    };
    let step = pointer.split('/').skip(1).fold(workflow, |value, key| match key.parse::<usize>() {
        Ok(index) => &mut value[index],
        Err(_) => &mut value[key],
    });
    at_path(step, rest)
}

/// Returns the line for a file of variables, if nodes read this one.
fn variable((name, node): (&str, &Node), options: &mut Options, notes: &mut Notes) -> Option<String> {
    match name {
        "ORCHESTRA_RECOVERY_TIMEOUT" => {
            options.set(ROLES[3].1, "timeout", node.number().map(|ms| duration(ms / 1e3)))
        }
        "NODE_ENV" | "CI" | "REDIS_MAX_RETRIES" | "REDIS_REPLICATION_FACTOR" => {
            notes.add(Kind::Unused, node, "it changes no session");
        }
        _ if VARIABLES.contains(&name) => {
            notes.setup(node, "nodes read this variable");
            return Some(format!("{name}='{}'\n", node.text()?.replace('\'', "'\\''")));
        }
        _ if name.ends_with("_API_KEY") => {
            notes.setup(node, "name this variable in `api_key_env` of its provider")
        }
        _ => notes.lost(node, "nodes do not read this variable"),
    }
    None
}

/// Reads a configuration, or the settings of a profile. An option may be in any of its groups, or beside them.
fn read(
    node: &Node,
    suffix: &str,
    workflow: &mut Value,
    options: &mut Options,
    to: (&mut Notes, &mut Settings),
) {
    let (notes, settings) = to;
    let get = |name| node.get(name).or(node.get("execution").get(name)).or(node.get("tui").get(name));
    options.is_parallel = get("parallel").flag().or(options.is_parallel);
    options.concurrency = get("maxConcurrency").whole().or(options.concurrency);
    options.audits = get("maxIterations").whole().or(options.audits);
    options.recoveries = get("maxRecoveryAttempts").whole().or(options.recoveries);
    options.is_cached = get("cacheEnabled").flag().or(options.is_cached);
    options.cache_seconds = get("cacheTTL").number().or(options.cache_seconds);
    options.set(&["plan", "write", "audit"], "timeout", get("timeout").number().map(|ms| duration(ms / 1e3)));
    let recovery = get("recoveryTimeoutMinutes").number().map(|minutes| duration(minutes * 60.0));
    options.set(&["rewrite", "fix", "check"], "timeout", recovery);
    let asks = get("autoApprove").flag().map(|is_automatic| ("inputs.approve.default", json!(!is_automatic)));
    let task = get("defaultTask")
        .text()
        .filter(|task| !task.is_empty())
        .map(|task| ("inputs.task.default", json!(task)));
    options.changes.extend(asks.into_iter().chain(task).map(|(path, value)| (path.to_owned(), value)));
    for (role, steps) in ROLES {
        let (extra, models) = (get("prompts").get(role).text(), get("agents").get(role));
        for (step, extra) in steps.iter().zip(extra.iter().cycle()).filter(|(_, extra)| !extra.is_empty()) {
            let system =
                in_workflow(workflow, &format!("steps.{step}.agent.system")).as_str().unwrap_or_default();
            options.set(&[step], "agent.system", Some(format!("{system}\n\n{}", verbatim(extra))));
        }
        let links: Option<Vec<String>> =
            models.texts().iter().map(|name| settings.link(None, name, None)).collect();
        let role = identifier(&format!("{}{suffix}", role.replace("consultant", "recovery")));
        match links {
            Some(links) if links.is_empty() => {}
            Some(links) => options.set(steps, "agent.role", Some(settings.role(&role, links))),
            None => {
                let names = models.texts().join(", ");
                notes.setup(
                    models,
                    &format!("give the role `{role}` {names}, or pass --map NAME=PROVIDER/MODEL for each"),
                );
                options.set(steps, "agent.role", Some(role));
            }
        }
    }
    let (test, git, observer) = (node.get("test"), node.get("git"), node.get("observer"));
    for (switch, block, lacking) in [
        (get("runTests").or(test.get("runAfterGeneration")), test.or(get("testCommand")), "runs no tests"),
        (get("gitCommit").or(git.get("autoCommit")), git, "makes no commit"),
        (get("observerEnabled").or(observer.get("enabled")), observer, "looks at no running program"),
        (get("earlyObserver"), get("criticalFilesPatterns"), "looks at no running program"),
    ] {
        if switch.flag() == Some(true) {
            notes.lost(switch, &format!("the workflow {lacking}; add a `task` for that"));
            block.skip();
        } else {
            notes.add(Kind::Unused, block, "it is switched off");
        }
    }
    if get("notifications").flag() == Some(true) {
        notes.lost(
            get("notifications"),
            "there are no desktop notifications; `start --wait` ends with the session",
        );
    }
    if get("autoRevertOnFailure").flag() == Some(false) {
        notes.lost(
            get("autoRevertOnFailure"),
            "a file that is not approved is reverted; its last text is in `rejected`",
        );
    }
    notes.lost(get("languages"), "the workflow checks no syntax; add a `task` for that");
    deployment(node, notes, settings);
}

fn deployment(node: &Node, notes: &mut Notes, settings: &mut Settings) {
    let resources = node.get("resources");
    for (name, key) in [("memory", "capacity.memory_mib"), ("disk", "capacity.disk_mib")] {
        let mib = resources.get(name).scalar("a size such as 8 GB", |text| {
            let (number, unit) = text.split_at(text.find(|char: char| !char.is_ascii_digit())?);
            let shift = ["M", "G", "T"].iter().position(|prefix| unit.trim().starts_with(prefix))?;
            number.parse::<u32>().ok().map(|number| u64::from(number) << (10 * shift))
        });
        settings.carry(notes, resources.get(name), key, mib);
    }
    notes.setup(resources.get("cpu"), "a node uses the cores that its machine or container has");
    for alert in node.get("alerts").items() {
        let rule = alert.get("metric").text().zip(alert.get("threshold").number());
        match rule.is_some_and(|rule| ALERTS.contains(&rule)) {
            true => notes.setup(alert, "is a built-in alert; `alerts.webhook` says where it is sent"),
            false => notes.lost(alert, "write it as a rule in the file that `alerts.rules` names"),
        }
    }
}
