//! The parts of a message as the input of a workflow, or as the payload of a signal.

use std::collections::BTreeMap;

use api::{ApiError, openai::Object};
use serde_json::{Value, json};
use workflow::{Declared, Input, Type};

use super::{
    error::{Fault, Result},
    message::Content,
};

const FOR_FILES: [Type; 3] = [Type::Object, Type::List, Type::Any];

pub(super) fn takes_files(declared: &Declared) -> bool {
    declared
        .inputs
        .by_name()
        .is_none_or(|inputs| inputs.values().any(|input| FOR_FILES.contains(&input.kind)))
}

/// A text or a single piece of data as it is; anything else as [`fields`].
pub(super) fn payload(content: Content) -> api::Result<Value> {
    match content {
        Content { text: Some(text), data, files } if data.is_empty() && files.is_empty() => Ok(text.into()),
        other => whole(other),
    }
}

/// A single piece of data as it is; anything else as [`fields`], with `prompt` and `files`.
fn whole(Content { text, mut data, files }: Content) -> api::Result<Value> {
    if text.is_none() && files.is_empty() && data.len() == 1 {
        return Ok(data.remove(0));
    }
    data.extend(text.map(|text| json!({"prompt": text})));
    if !files.is_empty() {
        data.push(Value::Object(Object::from_iter([("files".to_owned(), Value::Array(files))])));
    }
    fields(data).map(Value::Object)
}

/// The fields of all objects.
fn fields(objects: Vec<Value>) -> api::Result<Object> {
    let mut all = Object::new();
    for object in objects {
        let Value::Object(fields) = object else {
            return Err(ApiError::invalid(
                "message.parts: expected an object as `data`, whose fields are inputs",
            ));
        };
        for (name, value) in fields {
            if all.contains_key(&name) {
                return Err(ApiError::invalid(format!(
                    "message.parts: two parts give {name:?}; expected one"
                )));
            }
            all.insert(name, value);
        }
    }
    Ok(all)
}

/// The input for a message in a context. The fields of data are the inputs of the same names.
pub(super) fn for_workflow(declared: &Declared, content: Content, context: &str) -> Result<Value> {
    let Some(inputs) = declared.inputs.by_name() else {
        let mut input = whole(content)?;
        if let Value::Object(given) = &mut input {
            name_conversation(declared, given, context);
        }
        return Ok(input);
    };
    let Content { text, data, mut files } = content;
    let mut given = fields(data)?;
    name_conversation(declared, &mut given, context);
    if inputs.contains_key("context_id") {
        given.entry("context_id").or_insert_with(|| context.into());
    }
    let no_input = |what: &str| {
        let inputs = &declared.inputs;
        Fault::unsupported_content(format!(
            "no single input takes {what}; send data with these fields: {inputs}"
        ))
    };
    if let Some(text) = text {
        let for_text = || choose(inputs, &given, "prompt", &[Type::String, Type::Any]).map(|(name, _)| name);
        let takes_messages = inputs.contains_key("messages") && !given.contains_key("messages");
        let (name, value) = match takes_messages && !inputs.contains_key("prompt") {
            true => ("messages", json!([{"role": "user", "content": text}])),
            false => (for_text().ok_or_else(|| no_input("the text"))?, text.into()),
        };
        given.insert(name.to_owned(), value);
    }
    if !files.is_empty() {
        let is_single = files.len() == 1;
        let kinds = if is_single { &FOR_FILES[..] } else { &FOR_FILES[1..] };
        let (name, kind) = choose(inputs, &given, "files", kinds).ok_or_else(|| no_input("the files"))?;
        given.insert(
            name.to_owned(),
            if is_single && kind != Type::List { files.remove(0) } else { files.into() },
        );
    }
    Ok(given.into())
}

/// Among the open inputs of these kinds: the preferred one, else the only required one, else the only one.
fn choose<'a>(
    inputs: &'a BTreeMap<String, Input>,
    given: &Object,
    preferred: &str,
    kinds: &[Type],
) -> Option<(&'a str, Type)> {
    let open =
        || inputs.iter().filter(|(name, input)| !given.contains_key(*name) && kinds.contains(&input.kind));
    let tiers: [Vec<_>; 3] = [
        open().filter(|(name, _)| *name == preferred).collect(),
        open().filter(|(_, input)| input.default.is_none()).collect(),
        open().collect(),
    ];
    match tiers.iter().find(|tier| !tier.is_empty())?[..] {
        [(name, input)] => Some((name.as_str(), input.kind)),
        _ => None,
    }
}

/// Gives the context to the input that names the workflow's conversation, if exactly one such is not given.
fn name_conversation(declared: &Declared, given: &mut Object, context: &str) {
    let Some(lock) = declared.admission.lock.as_ref().filter(|_| declared.admission.is_conversation) else {
        return;
    };
    let is_end = |character: char| !character.is_alphanumeric() && character != '_';
    let read = lock.key.split("input.").skip(1).filter_map(|rest| rest.split(is_end).next());
    let mut missing: Vec<&str> = read.filter(|name| !given.contains_key(*name)).collect();
    missing.dedup();
    if let [name] = missing[..] {
        given.insert(name.to_owned(), context.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(top: &str, text: Option<&str>, data: &[Value], files: &[Value]) -> Option<Value> {
        let declared = workflow::declared(&format!("name: w\n{top}\nsteps: [{{id: a, value: '1'}}]"));
        let content = Content { text: text.map(str::to_owned), data: data.to_vec(), files: files.to_vec() };
        for_workflow(&declared, content, "c").ok()
    }

    #[test]
    fn the_context_names_the_conversation_unless_data_does() {
        let chat =
            "inputs: {user: {type: string}, text: {type: string}}\nconversation: {name: '{{ input.user }}'}";
        assert_eq!(input(chat, Some("Hi"), &[], &[]), Some(json!({"user": "c", "text": "Hi"})));
        let ann = [json!({"user": "ann"})];
        assert_eq!(input(chat, Some("Hi"), &ann, &[]), Some(json!({"user": "ann", "text": "Hi"})));
    }

    #[test]
    fn a_part_is_refused_unless_exactly_one_input_takes_it() {
        let (two, files) = ("inputs: {a: {type: string}, b: {type: string}}", [json!({"base64": ""})]);
        assert_eq!(input(two, Some("x"), &[], &[]), None);
        assert_eq!(input(two, Some("x"), &[json!({"a": "y"})], &[]), Some(json!({"a": "y", "b": "x"})));
        assert_eq!(input(two, None, &[], &files), None);
        assert_eq!(input("inputs: {all: {type: list}}", None, &[], &files), Some(json!({"all": files})));
        assert_eq!(input("", Some("x"), &[], &files), Some(json!({"prompt": "x", "files": files})));
        assert_eq!(input("", Some("x"), &[json!({"prompt": "y"})], &[]), None);
    }
}
