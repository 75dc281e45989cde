//! The inputs of a workflow, as a form asks for them.

use std::collections::HashMap;

use api::workflows::WorkflowInput;
use workflow::{Declared, Input, yaml};

/// The inputs in the order of the source. Those that only a profile declares come last.
pub(super) fn in_order(declared: &Declared, source: &str) -> Option<Vec<WorkflowInput>> {
    let describe = |(name, input): (&String, &Input)| WorkflowInput {
        name: name.clone(),
        kind: input.kind.name().into(),
        required: input.default.is_none(),
        default: input.default.clone(),
        description: input.description.clone(),
    };
    let mut inputs: Vec<WorkflowInput> = declared.inputs.by_name()?.iter().map(describe).collect();
    let file = yaml::parse("", source).ok();
    let written = file.iter().flat_map(|file| file.get("inputs").entries());
    let places: HashMap<&str, usize> =
        written.enumerate().map(|(place, (name, _))| (name.as_str(), place)).collect();
    inputs.sort_by_key(|input| places.get(input.name.as_str()).copied().unwrap_or(usize::MAX));
    Some(inputs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_keep_the_order_of_the_source() {
        let source = "
name: w
inputs: {to: {type: string}, amount: {type: number}, note: {type: string}}
profiles: {checked: {inputs: {approver: {type: string}}}}
profile: checked
steps: [{id: a, value: input.to}]
";
        let inputs = in_order(&workflow::declared(source), source).unwrap();
        let names: Vec<&str> = inputs.iter().map(|input| input.name.as_str()).collect();
        assert_eq!(names, ["to", "amount", "note", "approver"]);
    }
}
