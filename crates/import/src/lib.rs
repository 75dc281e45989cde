//! Turns the workflows, settings and queued work of other systems into ours: text in, text and notes out.
//!
//! - **Invariant:** every value of a source is carried or has a [`Note`]. What no importer has read is reported as
//!   lost, and so is whatever keeps the result from compiling.
//! - **Not here:** files, network, clocks.

mod configurable_agents;
mod names;
mod notes;
mod orchestra;
mod orka;
pub mod queued;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use notes::{Kind, Note};
use serde_json::Value;
pub use settings::Settings;
use workflow::yaml;

use crate::notes::Notes;

/// A system whose workflows can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// OrKa: `orchestrator` and `agents`.
    Orka,
    /// Configurable Agents: `nodes` and `edges`.
    ConfigurableAgents,
    /// The other program named Orchestra: `.orchestrarc.json`, `profiles.json` and its environment.
    Orchestra,
}

/// A file of another system.
#[derive(Debug, Clone, Copy)]
pub struct File<'a> {
    /// Its name, for notes.
    pub name: &'a str,
    /// Its content.
    pub text: &'a str,
}

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// The source of the workflow; `None` if the files have only settings.
    pub workflow: Option<String>,
    /// The environment variables of nodes, as lines of `NAME=VALUE`, by profile.
    pub environments: BTreeMap<String, String>,
    /// Everything that the workflow and the settings do not simply carry, in the order of the files.
    pub notes: Vec<Note>,
}

/// Imports one workflow, and adds what nodes need for it to `settings`. Only [`System::Orchestra`] takes several files.
///
/// ```
/// let text = "orchestrator: {id: hello, agents: [greet]}
/// agents: [{id: greet, type: openai-answer, prompt: 'Greet {{ get_input() }}', colour: red}]";
/// let files = [import::File { name: "hello.yml", text }];
/// let imported = import::workflow(import::System::Orka, &files, &mut import::Settings::default()).unwrap();
/// assert!(imported.workflow.unwrap().contains(r#"prompt: "Greet {{ input }}""#));
/// assert!(imported.notes.iter().any(|note| note.kind == import::Kind::Lost && note.line == 2));
/// ```
///
/// # Errors
///
/// A file is not one of that system.
pub fn workflow(system: System, files: &[File<'_>], settings: &mut Settings) -> Result<Imported, String> {
    let parse = |file: &File<'_>| {
        let variables =
            (system == System::Orchestra).then(|| orchestra::variables_as_yaml(file.text)).flatten();
        let root = yaml::parse(file.name, variables.as_deref().unwrap_or(file.text));
        let root = root.map_err(|errors| errors.to_string())?;
        let is_usable = root.is_mapping() && !root.entries().is_empty();
        is_usable
            .then(|| (Notes::new(file.name), root))
            .ok_or_else(|| format!("{}: expected a mapping", file.name))
    };
    let mut sources = files.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    let mut environments = BTreeMap::new();
    let workflow = match (system, &mut sources[..]) {
        (System::Orka, [(notes, root)]) => orka::convert(root, notes, settings)?,
        (System::ConfigurableAgents, [(notes, root)]) => configurable_agents::convert(root, notes, settings)?,
        (System::Orchestra, sources @ [_, ..]) => {
            Some(orchestra::convert(sources, settings, &mut environments)?)
        }
        _ => return Err("expected one file for a workflow".to_owned()),
    };
    let mut notes: Vec<Note> = sources.into_iter().flat_map(|(notes, root)| notes.finish(&root)).collect();
    let workflow = workflow.map(|workflow| finish(&workflow, files[0].name, &mut notes));
    Ok(Imported { workflow, environments, notes })
}

/// Checks a workflow, and writes it below a comment with its losses.
fn finish(workflow: &Value, file: &str, notes: &mut Vec<Note>) -> String {
    let source = yaml::write(workflow);
    let selected =
        workflow::profiles(&source).into_iter().map(|name| workflow::with_profile("", &source, &name));
    let errors = [Ok(source.clone())]
        .into_iter()
        .chain(selected)
        .find_map(|source| source.and_then(|source| workflow::compile("", &source)).err());
    for error in errors.iter().flat_map(|errors| errors.iter()) {
        let message = format!("the result is not valid: {}", error.message);
        notes.push(Note { kind: Kind::Lost, file: file.to_owned(), line: 0, column: 0, message });
    }
    let comment =
        |note: &Note| format!("# {}\n", note.to_string().replace(|char: char| char.is_control(), " "));
    notes.iter().filter(|note| note.kind == Kind::Lost).map(comment).chain([source]).collect()
}
