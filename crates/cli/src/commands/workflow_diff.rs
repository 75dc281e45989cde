//! `workflows diff`: how two workflows differ, by field and by step.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

/// A value that was added, removed or changed.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Change {
    /// Such as `steps.plan.agent.prompt`.
    pub(super) path: String,
    pub(super) before: Value,
    pub(super) after: Value,
}

/// Adds the differences between two values.
pub(super) fn compare(path: &str, before: &Value, after: &Value, changes: &mut Vec<Change>) {
    if before == after {
        return;
    }
    let (Some(old), Some(new)) = (members(before), members(after)) else {
        return changes.push(Change { path: path.to_owned(), before: before.clone(), after: after.clone() });
    };
    let (old_by_name, new_by_name): (BTreeMap<_, _>, BTreeMap<_, _>) =
        (old.iter().cloned().collect(), new.iter().cloned().collect());
    let kept = |members: &[(String, &Value)]| -> Value {
        let names = members.iter().map(|(name, _)| name.as_str());
        names.filter(|name| old_by_name.contains_key(*name) && new_by_name.contains_key(*name)).collect()
    };
    let dot = if path.is_empty() { "" } else { "." };
    if before.is_array() && kept(&old) != kept(&new) {
        changes.push(Change { path: format!("{path} (order)"), before: kept(&old), after: kept(&new) });
    }
    let mut seen = BTreeSet::new();
    for (name, _) in new.iter().chain(&old).filter(|(name, _)| seen.insert(name)) {
        let [old, new] =
            [&old_by_name, &new_by_name].map(|all| all.get(name).copied().unwrap_or(&Value::Null));
        compare(&format!("{path}{dot}{name}"), old, new, changes);
    }
}

/// The fields of a mapping, or the mappings of a list: steps by their ids, tools by their names, others by position.
fn members(value: &Value) -> Option<Vec<(String, &Value)>> {
    if let Some(fields) = value.as_object() {
        return Some(fields.iter().map(|(name, field)| (name.clone(), field)).collect());
    }
    let items = value.as_array().filter(|items| items.iter().all(Value::is_object))?;
    let name = |index: usize, item: &Value| {
        item["id"].as_str().or_else(|| item["name"].as_str()).map_or_else(|| index.to_string(), str::to_owned)
    };
    let members: Vec<_> = items.iter().enumerate().map(|(index, item)| (name(index, item), item)).collect();
    let names: BTreeSet<&String> = members.iter().map(|(name, _)| name).collect();
    (names.len() == members.len()).then(|| members.clone())
}

impl Change {
    /// The lines that were removed and added, without those that both values begin and end with.
    pub(super) fn lines(&self) -> Vec<String> {
        let [before, after] = [&self.before, &self.after].map(|value| match value {
            Value::Null => String::new(),
            Value::String(text) if self.before.is_string() == self.after.is_string() => text.clone(),
            Value::Object(_) => workflow::yaml::write(value).trim_end().to_owned(),
            _ => value.to_string(),
        });
        let [mut old, mut new] = [&before, &after].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
        while old.last().is_some() && old.last() == new.last() {
            old.pop();
            new.pop();
        }
        let same = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
        let signed = [('-', &old[same..]), ('+', &new[same..])].into_iter();
        signed
            .flat_map(|(sign, lines)| lines.iter().map(move |line| format!("{sign} {}", line.trim_end())))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn steps_are_compared_by_id() {
        let before = json!({"steps": [{"id": "a", "template": "x\ny\nz"}, {"id": "b"}, {"id": "c"}]});
        let after = json!({"steps": [{"id": "new"}, {"id": "b"}, {"id": "a", "template": "x\nY\nz"}]});
        let mut changes = Vec::new();
        compare("", &before, &after, &mut changes);
        let shown: Vec<_> =
            changes.iter().map(|change| format!("{} {}", change.path, change.lines().join(" "))).collect();
        let order = r#"steps (order) - ["a","b"] + ["b","a"]"#;
        assert_eq!(shown, [order, "steps.new + id: new", "steps.a.template - y + Y", "steps.c - id: c"]);
    }
}
