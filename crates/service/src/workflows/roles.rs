//! Reports roles that are probably misspelt. A role that `[roles]` does not list uses `default`, so nothing else would.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use ids::Digest;
use machine::Definition;
use parking_lot::Mutex;
use workflow::{Spec, Task};

const DEFAULT: &str = "default";
/// Maximum number of roles that are reported of one workflow.
const REPORTED_MAX: usize = 16;
/// Maximum number of roles that a node logs. Tenants choose them.
const LOGGED_MAX: usize = 256;
/// Maximum number of definitions whose warnings are cached.
const CACHED_MAX: usize = 1_024;
/// Number of characters of a role that a warning quotes.
const QUOTED_CHARS_MAX: usize = 64;

/// The roles of a node.
#[derive(Debug)]
pub(crate) struct Roles {
    configured: BTreeSet<String>,
    warnings: Mutex<HashMap<Digest, Arc<[String]>>>,
    logged: Mutex<HashSet<String>>,
}

impl Roles {
    pub(crate) fn new(configured: BTreeSet<String>) -> Self {
        Self { configured, warnings: Mutex::default(), logged: Mutex::default() }
    }

    /// A warning for each role of a workflow that is not configured. Logs each role once.
    ///
    /// With `default` alone there are none: no spelling would lead to another model.
    pub(crate) fn check(&self, definition: &Definition) -> Option<Arc<[String]>> {
        if self.configured.iter().all(|role| role == DEFAULT) {
            return None;
        }
        let cached = self.warnings.lock().get(&definition.hash).cloned();
        let warnings = cached.unwrap_or_else(|| {
            let unknown = used_by(definition).into_iter().filter(|role| !self.configured.contains(role));
            let warnings: Arc<[String]> =
                unknown.take(REPORTED_MAX).map(|role| self.warning(&role)).collect();
            warnings.iter().for_each(|warning| self.log_once(&definition.name, warning));
            let mut cache = self.warnings.lock();
            if cache.len() >= CACHED_MAX {
                cache.clear();
            }
            cache.insert(definition.hash, Arc::clone(&warnings));
            warnings
        });
        Some(warnings).filter(|warnings| !warnings.is_empty())
    }

    fn warning(&self, role: &str) -> String {
        let role: String = role.chars().take(QUOTED_CHARS_MAX).collect();
        let advice = match self.configured.iter().find(|known| is_misspelling(&role, known)) {
            Some(known) => format!("did you mean `{known}`?"),
            None => format!(
                "it has {}",
                self.configured.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
            ),
        };
        format!("role `{}` is not in [roles], so its agents use `{DEFAULT}`; {advice}", role.escape_debug())
    }

    fn log_once(&self, workflow: &str, warning: &str) {
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && logged.insert(warning.to_owned()) {
            tracing::warn!(workflow, "{warning}");
            if logged.len() == LOGGED_MAX {
                tracing::warn!("further roles that are not in [roles] are not logged");
            }
        }
    }
}

/// Warnings about the roles in a configuration that differ from a known one by a slip of the pen.
/// Takes the keys of `[roles]` and of `[cache.roles]`.
#[must_use]
pub fn misspelt_roles(roles: &BTreeSet<String>, cache_roles: &BTreeSet<String>) -> Vec<String> {
    if roles.iter().chain(cache_roles).all(|role| role == DEFAULT) {
        return Vec::new();
    }
    let built_in = workflow::BUILTIN.iter().filter_map(|(name, source)| workflow::compile(name, source).ok());
    let mut known: BTreeSet<String> = built_in.flat_map(|definition| used_by(&definition)).collect();
    known.insert(DEFAULT.to_owned());
    let of_chains = suspects("roles", roles, &known);
    known.extend(roles.iter().cloned());
    [of_chains, suspects("cache.roles", cache_roles, &known)].concat()
}

fn suspects(table: &str, keys: &BTreeSet<String>, known: &BTreeSet<String>) -> Vec<String> {
    let warning = |key: &String| {
        // Who lists both means two roles.
        let meant = known.iter().find(|role| !keys.contains(*role) && is_misspelling(key, role))?;
        Some(format!("{table}.{key} does not apply to the role `{meant}`; is it misspelt?"))
    };
    keys.iter().filter(|key| !known.contains(key.as_str())).filter_map(warning).collect()
}

/// Whether two names differ by no more than case and one wrong, missing or misplaced letter. Two wrong letters would
/// take an `editor` for an `auditor`.
fn is_misspelling(name: &str, known: &str) -> bool {
    let (name, known) = (name.to_lowercase(), known.to_lowercase());
    let letters = |text: &str| {
        let mut letters: Vec<char> = text.chars().collect();
        letters.sort_unstable();
        letters
    };
    match strsim::levenshtein(&name, &known) {
        0 | 1 => true,
        2 => letters(&name) == letters(&known),
        _ => false,
    }
}

/// The roles of the agents of a workflow, wherever they are nested.
fn used_by(definition: &Definition) -> BTreeSet<String> {
    let role = |spec: &str| match Spec::parse(spec) {
        // `provider/model` names a model by itself.
        Ok(Spec { task: Task::Agent(agent), .. }) if !agent.role.contains('/') => Some(agent.role),
        _ => None,
    };
    definition.nodes.iter().filter_map(|node| role(&node.spec)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(roles: &[&str]) -> BTreeSet<String> {
        roles.iter().map(ToString::to_string).collect()
    }

    fn definition(roles: &[&str]) -> Definition {
        let step = |(number, role)| format!("{{id: a{number}, agent: {{role: {role}, prompt: p}}}}");
        let steps = roles.iter().enumerate().map(step).collect::<Vec<_>>().join(", ");
        workflow::compile(
            "w",
            &format!("name: w\nsteps: [{{id: m, map: {{items: input, steps: [{steps}]}}}}]"),
        )
        .unwrap()
    }

    #[test]
    fn roles_that_are_not_configured_are_reported_unless_there_is_only_the_default() {
        let workflow = definition(&["suport", "support", "default", "suport", "sales"]);
        assert_eq!(Roles::new(names(&["default"])).check(&workflow), None);
        let roles = Roles::new(names(&["default", "support"]));
        let expected = [
            "role `sales` is not in [roles], so its agents use `default`; it has default, support",
            "role `suport` is not in [roles], so its agents use `default`; did you mean `support`?",
        ];
        assert_eq!(*roles.check(&workflow).unwrap(), expected);
        assert_eq!(roles.check(&definition(&["support"])), None);
    }

    #[test]
    fn the_log_of_roles_is_bounded() {
        let roles = Roles::new(names(&["default", "support"]));
        for number in 0..LOGGED_MAX + 5 {
            assert!(roles.check(&definition(&[&format!("r{number}")])).is_some());
        }
        assert_eq!(roles.logged.lock().len(), LOGGED_MAX);
    }

    #[test]
    fn misspelt_keys_are_reported_and_roles_of_ones_own_are_not() {
        let roles = ["default", "support", "editor", "Architect", "audtior", "executor", "executors"];
        let warnings = misspelt_roles(&names(&roles), &names(&["suport", "sales"]));
        let expected = [
            ("roles.Architect", "architect"),
            ("roles.audtior", "auditor"),
            ("cache.roles.suport", "support"),
        ];
        let warning = |(key, role)| format!("{key} does not apply to the role `{role}`; is it misspelt?");
        assert_eq!(warnings, expected.map(warning));
    }
}
