//! The references in a template or expression, taken from its syntax tree.

use std::collections::HashSet;

use crate::suggestion::unknown;

/// The variables that templates and expressions can use.
pub const VARIABLES: [&str; 9] =
    ["input", "steps", "item", "index", "iteration", "last", "arguments", "session", ERROR];
/// The variable that only the steps of a recovery have.
pub(crate) const ERROR: &str = "error";

/// How a variable is accessed.
pub(crate) enum Field<'a> {
    /// A name, as in `steps.plan`.
    Named(&'a str),
    /// A string, as in `steps["plan"]`.
    Quoted(&'a str),
    /// A computed value, as in `steps[item.name]`.
    Computed,
    /// The variable itself.
    Whole,
}

/// The references in a text, and the errors that do not depend on the workflow around it.
#[derive(Debug, Default)]
pub(crate) struct References {
    /// The steps, without duplicates.
    pub(crate) steps: Vec<String>,
    /// The inputs, without duplicates.
    pub(crate) inputs: Vec<String>,
    /// Whether `item` or `index` is used.
    pub(crate) item: bool,
    /// Whether `iteration` or `last` is used.
    pub(crate) iteration: bool,
    /// Whether `arguments` is used.
    pub(crate) arguments: bool,
    /// Whether `error` is used.
    pub(crate) error: bool,
    /// Whether `session.now` is used, or a filter that the library does not have.
    pub(crate) extensions: bool,
    /// Whether any variable other than `input` is used.
    pub(crate) beyond_input: bool,
    pub(crate) errors: Vec<String>,
    /// What is in those three lists.
    listed: HashSet<(List, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum List {
    Steps,
    Inputs,
    Errors,
}

impl References {
    /// Records a variable that the text does not bind itself.
    pub(crate) fn variable(&mut self, name: &str, field: &Field<'_>) {
        self.beyond_input |= name != "input" && VARIABLES.contains(&name);
        match (name, field) {
            ("steps", Field::Named(step)) => self.add(List::Steps, (*step).to_owned()),
            // The leader loads only steps that are written as `steps.ID`.
            ("steps", Field::Quoted(step)) => {
                self.report(format!("use `steps.{step}` instead of `steps[\"{step}\"]`"));
            }
            ("steps", Field::Computed | Field::Whole) => {
                self.report("`steps` must be followed by a step id, such as `steps.plan`".to_owned());
            }
            ("input", Field::Named(input) | Field::Quoted(input)) => {
                self.add(List::Inputs, (*input).to_owned())
            }
            ("item" | "index", _) => self.item = true,
            ("iteration" | "last", _) => self.iteration = true,
            ("arguments", _) => self.arguments = true,
            (ERROR, _) => self.error = true,
            ("session", Field::Named("now") | Field::Quoted("now")) => self.extensions = true,
            ("input" | "session", _) => {}
            _ => {
                let unknown = unknown("variable", name, VARIABLES.into_iter());
                self.report(format!("{unknown}; expected one of {}", VARIABLES.join(", ")));
            }
        }
    }

    pub(crate) fn report(&mut self, error: String) {
        self.add(List::Errors, error);
    }

    fn add(&mut self, list: List, entry: String) {
        if self.listed.insert((list, entry.clone())) {
            match list {
                List::Steps => self.steps.push(entry),
                List::Inputs => self.inputs.push(entry),
                List::Errors => self.errors.push(entry),
            }
        }
    }
}

/// The names after `steps` in a text, sorted and without duplicates: at least the steps that it refers to.
///
/// This does not parse the text, because the leader calls it for every step. The compiler rejects references
/// that it would miss.
///
/// ```
/// assert_eq!(workflow::steps_used("steps.plan.output.size > steps.plan.output.limit"), ["plan"]);
/// ```
#[must_use]
pub fn steps_used(text: &str) -> Vec<&str> {
    let is_name_char = |char: char| char.is_alphanumeric() || char == '_';
    let mut used = Vec::new();
    for (at, root) in text.match_indices("steps") {
        let rest = &text[at + root.len()..];
        let name = rest.trim_start_matches([' ', '\t', '\r', '\n', '.', '?']);
        if name.len() < rest.len() {
            used.extend(name.split(|char| !is_name_char(char)).next().filter(|name| !name.is_empty()));
        }
    }
    used.sort_unstable();
    used.dedup();
    used
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_steps_that_a_text_uses() {
        assert_eq!(steps_used("steps.a.output + steps.b_2.output + steps.a"), ["a", "b_2"]);
        assert_eq!(steps_used("{{steps . x}} steps.?z"), ["x", "z"]);
        assert_eq!(steps_used("steps steps+1 stepsa"), ["steps"]);
    }
}
