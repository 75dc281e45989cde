//! Profiles: named changes to a workflow, of which the field `profile` selects one.
//!
//! The selection is part of the source, and so of the definition that a session keeps.

use std::{collections::HashMap, ops::Range};

use crate::{
    diagnostics::{Diagnostics, Errors},
    suggestion::unknown,
    tree::{Kind, Read as _, Reader, Text, Tree},
    yaml,
};

/// Maximum number of profiles of a workflow.
const PROFILES_MAX: usize = 32;
/// Maximum number of profiles in a chain of inheritance.
const DEPTH_MAX: usize = 8;
/// The fields that a profile may have.
const FIELDS: [&str; 11] = [
    "inherits",
    "description",
    "inputs",
    "limits",
    "retention",
    "retry",
    "durability",
    "lock",
    "priority",
    "fairness",
    "steps",
];

/// The names of a workflow's profiles.
#[must_use]
pub fn profiles(source: &str) -> Vec<String> {
    let file = yaml::parse("", source).ok();
    file.iter().flat_map(|file| file.get("profiles").entries()).map(|(name, _)| name.clone()).collect()
}

/// The source with this profile selected. Where possible, its lines and comments stay as they are.
///
/// ```
/// let source = "name: a\nprofiles: {slow: {retention: 1d}}\nsteps: [{id: b, value: '1'}]\n";
/// let selected = workflow::with_profile("a.yaml", source, "slow").unwrap();
/// assert_eq!(workflow::compile("a.yaml", &selected).unwrap().retention_ms, 86_400_000);
/// ```
///
/// # Errors
///
/// The source is not YAML, or has no such profile.
pub fn with_profile(file: &str, source: &str, name: &str) -> Result<String, Errors> {
    let mut expected = yaml::parse(file, source)?.json();
    if expected["profiles"].get(name).is_none() {
        let (diagnostics, known) = (Diagnostics::new(file), profiles(source));
        let found = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let unknown = unknown("profile", name, known.iter().map(String::as_str));
        diagnostics.add(crate::diagnostics::Position::FILE, format!("{unknown}; the workflow has {found}"));
        return diagnostics.into_result(None);
    }
    expected["profile"] = name.into();
    let lines = source.lines().map(|line| if line.starts_with("profile:") { "" } else { line });
    let edited = format!("{}\nprofile: {}\n", lines.collect::<Vec<_>>().join("\n"), expected["profile"]);
    let is_right = yaml::parse(file, &edited).is_ok_and(|edited| edited.json() == expected);
    Ok(if is_right { edited } else { yaml::write(&expected) })
}

/// Checks the profiles of a workflow, and makes the changes of the selected one.
pub(crate) fn apply(workflow: &mut Tree, reader: Reader<'_>) {
    let selected = field(workflow, "profile").and_then(|name| Text::read(name, reader));
    let profiles = match field(workflow, "profiles") {
        Some(Tree { kind: Kind::Map(profiles), .. }) if profiles.len() <= PROFILES_MAX => profiles.clone(),
        Some(other) => {
            let message = format!("expected a mapping of at most {PROFILES_MAX} profiles");
            return reader.diagnostics.add(other.at, message);
        }
        None => Vec::new(),
    };
    for (name, profile) in &profiles {
        chain(name, &profiles, reader);
        for (key, _) in entries(profile, "a profile", reader) {
            if !FIELDS.contains(&key.value.as_str()) {
                let unknown = unknown("field", &key.value, FIELDS.into_iter());
                reader.diagnostics.add(key.at, format!("{unknown}; a profile accepts {}", FIELDS.join(", ")));
            }
        }
    }
    let chain = selected.map(|name| chain(&name, &profiles, reader)).unwrap_or_default();
    for (key, change) in chain.into_iter().rev().flat_map(|profile| entries(profile, "a profile", reader)) {
        match key.value.as_str() {
            "steps" => {
                let entries = entries(change, "the steps of a profile, by id", reader);
                let positions =
                    entries.iter().enumerate().map(|(at, (id, _))| (id.value.as_str(), at)).collect();
                let mut changes = StepChanges { entries, positions, is_found: vec![false; entries.len()] };
                changes.make(workflow, 0..entries.len());
                for ((id, _), _) in entries.iter().zip(changes.is_found).filter(|(_, is_found)| !is_found) {
                    reader.diagnostics.add(id.at, format!("the workflow has no step `{}`", id.value));
                }
            }
            "inherits" => {}
            name if FIELDS.contains(&name) => merge_field(workflow, key, change),
            _ => {}
        }
    }
}

/// A profile, followed by those from which it inherits.
fn chain<'t>(name: &Text, profiles: &'t [(Text, Tree)], reader: Reader<'_>) -> Vec<&'t Tree> {
    let (mut names, mut chain, mut next) = (Vec::new(), Vec::new(), Some(name.clone()));
    while let Some(Text { value: name, at }) = next {
        let found = profiles.iter().find(|(key, _)| key.value == name);
        let error = match found {
            None => unknown("profile", &name, profiles.iter().map(|(key, _)| key.value.as_str())),
            Some(_) if names.contains(&name) => {
                format!("profiles inherit in a cycle: {} → {name}", names.join(" → "))
            }
            Some(_) if names.len() == DEPTH_MAX => {
                format!("at most {DEPTH_MAX} profiles can inherit in a row")
            }
            Some((_, profile)) => {
                names.push(name);
                chain.push(profile);
                next = field(profile, "inherits").and_then(|name| Text::read(name, reader));
                continue;
            }
        };
        reader.diagnostics.add(at, error);
        break;
    }
    chain
}

fn field<'t>(tree: &'t Tree, name: &str) -> Option<&'t Tree> {
    let Kind::Map(entries) = &tree.kind else { return None };
    let found = entries.iter().find(|(key, _)| key.value == name).map(|(_, value)| value);
    found.filter(|value| !matches!(value.kind, Kind::Null))
}

fn entries<'t>(tree: &'t Tree, what: &str, reader: Reader<'_>) -> &'t [(Text, Tree)] {
    match &tree.kind {
        Kind::Map(entries) => return entries,
        Kind::Null => {}
        _ => reader.diagnostics.add(tree.at, format!("expected {what}: a mapping")),
    }
    &[]
}

/// Mappings are merged, and any other value replaces what was there.
fn merge(tree: &mut Tree, change: &Tree) {
    let (Kind::Map(entries), Kind::Map(changes)) = (&mut tree.kind, &change.kind) else {
        *tree = change.clone();
        return;
    };
    let mut left: HashMap<&str, &Tree> =
        changes.iter().map(|(key, change)| (key.value.as_str(), change)).collect();
    for (key, value) in entries.iter_mut() {
        left.remove(key.value.as_str()).into_iter().for_each(|change| merge(value, change));
    }
    entries.extend(changes.iter().filter(|(key, _)| left.contains_key(key.value.as_str())).cloned());
}

fn merge_field(tree: &mut Tree, key: &Text, change: &Tree) {
    let Kind::Map(entries) = &mut tree.kind else { return };
    match entries.iter_mut().find(|(known, _)| known.value == key.value) {
        Some((_, value)) => merge(value, change),
        None => entries.push((key.clone(), change.clone())),
    }
}

/// What a profile changes in steps, by their ids.
struct StepChanges<'t> {
    entries: &'t [(Text, Tree)],
    positions: HashMap<&'t str, usize>,
    /// For each entry, whether a step has its id.
    is_found: Vec<bool>,
}

impl StepChanges<'_> {
    /// Makes some of the changes, to steps at any depth. A change also reaches the steps that an earlier one has added.
    fn make(&mut self, tree: &mut Tree, mut range: Range<usize>) {
        // These fields hold data, in which `id` names no step.
        let is_data = |key: &Text| {
            ["profiles", "inputs", "output", "arguments", "template", "http"].contains(&&*key.value)
        };
        while !range.is_empty() {
            let own = match field(tree, "id") {
                Some(Tree { kind: Kind::Text(id), .. }) => self.positions.get(id.as_str()).copied(),
                _ => None,
            };
            let own = own.filter(|at| range.contains(at));
            let end = own.map_or(range.end, |at| at + 1);
            match &mut tree.kind {
                Kind::List(items) => items.iter_mut().for_each(|item| self.make(item, range.start..end)),
                Kind::Map(entries) => {
                    for (_, value) in entries.iter_mut().filter(|(key, _)| !is_data(key)) {
                        self.make(value, range.start..end);
                    }
                }
                Kind::Null | Kind::Plain(..) | Kind::Text(_) => {}
            }
            if let Some(at) = own {
                self.is_found[at] = true;
                merge(tree, &self.entries[at].1);
            }
            range.start = end;
        }
    }
}
