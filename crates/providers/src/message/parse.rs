//! Reads messages and files in the shapes that users bring: OpenAI's, Anthropic's, data URLs and file objects.
//!
//! The values are taken apart, so that texts and files are moved and not copied. No error quotes them.

use bytes::Bytes;
use serde_json::{Map, Value};

use super::{Content, Message, Role};

/// Maximum length of what comes before the data in a data URL, in bytes.
const URL_HEAD_BYTES_MAX: usize = 256;
/// The base64 of how every PDF begins.
const PDF_BEGINNING: &str = "JVBER";
const FILE_OBJECT: &str = "{media_type, base64, name}";

/// A message or a file that has none of the known shapes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {reason}")]
pub struct InvalidMessage {
    /// Where it is, such as `messages[2].content[0]`.
    pub path: String,
    /// What is wrong, and what is expected.
    pub reason: String,
}

type Parsed<T> = Result<T, InvalidMessage>;

impl InvalidMessage {
    fn within(self, parent: &str) -> Self {
        Self { path: format!("{parent}{}", self.path), ..self }
    }
}

fn invalid(path: &str, reason: impl Into<String>) -> InvalidMessage {
    InvalidMessage { path: path.to_owned(), reason: reason.into() }
}

fn expected(path: &str, what: &str, found: &Value) -> InvalidMessage {
    let found = match found {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    invalid(path, format!("expected {what}; found {found}"))
}

fn unknown(path: &str, choices: &str, found: &str) -> InvalidMessage {
    let found: String = found.chars().take(40).collect();
    invalid(path, format!("expected one of {choices}; found {found:?}"))
}

fn not_included(path: &str) -> InvalidMessage {
    let reason = format!(
        "URLs and the ids of uploaded files are never fetched; expected the content, as a data URL or as {FILE_OBJECT}"
    );
    invalid(path, reason)
}

/// The fields of an object, which are taken out one by one.
struct Fields(Map<String, Value>);

impl Fields {
    fn new(value: Value, what: &str) -> Parsed<Self> {
        match value {
            Value::Object(fields) => Ok(Self(fields)),
            other => Err(expected("", what, &other)),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|field| !field.is_null())
    }

    fn take(&mut self, name: &str) -> Value {
        self.0.get_mut(name).map(Value::take).unwrap_or_default()
    }

    fn text(&mut self, name: &str) -> Parsed<String> {
        match self.take(name) {
            Value::String(text) => Ok(text),
            other => Err(expected(&format!(".{name}"), "a string", &other)),
        }
    }

    fn optional_text(&mut self, name: &str) -> Parsed<String> {
        if self.has(name) { self.text(name) } else { Ok(String::new()) }
    }

    /// Reads a field that is an object.
    fn nested<T>(&mut self, name: &str, read: impl FnOnce(Self) -> Parsed<T>) -> Parsed<T> {
        Self::new(self.take(name), "an object")
            .and_then(read)
            .map_err(|error| error.within(&format!(".{name}")))
    }
}

/// Reads the items of a list, or a single value that stands for a list of one. Null is an empty list.
fn each(value: Value, mut read: impl FnMut(Value) -> Parsed<()>) -> Parsed<()> {
    match value {
        Value::Null => Ok(()),
        Value::Array(items) => items
            .into_iter()
            .enumerate()
            .try_for_each(|(index, item)| read(item).map_err(|error| error.within(&format!("[{index}]")))),
        single => read(single),
    }
}

/// Reads the value of an agent's `messages`: a list, or null for none. Messages without any content are left out.
///
/// # Errors
///
/// A message has none of the known shapes, or refers to content that it does not include.
pub fn parse_messages(value: Value) -> Result<Vec<Message>, InvalidMessage> {
    if !value.is_array() && !value.is_null() {
        return Err(expected("messages", "a list of {role, content}", &value));
    }
    let mut messages = Vec::new();
    let read = each(value, |item| {
        messages.extend(Some(parse_message(item)?).filter(|message| !message.content.is_empty()));
        Ok(())
    });
    read.map(|()| messages).map_err(|error| error.within("messages"))
}

/// Reads the value of an agent's `files`: one file, a list of them, or null for none.
///
/// # Errors
///
/// A file has none of the known shapes, or is of a kind that no model reads.
pub fn parse_files(value: Value) -> Result<Vec<Content>, InvalidMessage> {
    let mut files = Vec::new();
    let read = each(value, |item| match item {
        Value::String(url) => data_url("", url, "").map(|file| files.push(file)),
        Value::Object(_) => part(item, &mut files),
        other => Err(expected("", &format!("{FILE_OBJECT} or a data URL"), &other)),
    });
    read.map(|()| files).map_err(|error| error.within("files"))
}

pub(crate) fn parse_message(value: Value) -> Parsed<Message> {
    let mut fields = Fields::new(value, "{role, content}")?;
    let mut content = Vec::new();
    let role = match fields.text("role")?.as_str() {
        "user" => Role::User,
        "assistant" => Role::Assistant,
        "system" | "developer" => Role::System,
        "tool" => {
            content.push(tool_result(&fields.optional_text("tool_call_id")?, false));
            Role::User
        }
        other => return Err(unknown(".role", "user, assistant, system, developer, tool", other)),
    };
    if let Some(name) = ["images", "files"].into_iter().find(|name| fields.has(name)) {
        return Err(invalid(
            &format!(".{name}"),
            format!("expected files as parts of `content`: {FILE_OBJECT}"),
        ));
    }
    if !["content", "tool_calls", "refusal"].into_iter().any(|name| fields.has(name)) {
        return Err(expected(".content", "a string or a list of parts", &Value::Null));
    }
    parts(&mut fields, &mut content)?;
    content.push(Content::Text(fields.optional_text("refusal")?));
    let calls = each(fields.take("tool_calls"), |call| {
        let mut call = Fields::new(call, "{id, function}")?;
        let (name, arguments) =
            call.nested("function", |mut function| Ok((function.text("name")?, function.take("arguments"))))?;
        content.push(tool_call(&call.optional_text("id")?, &name, arguments));
        Ok(())
    });
    calls.map_err(|error| error.within(".tool_calls"))?;
    // Vendors refuse blank texts.
    content.retain(|part| part.text().is_none_or(|text| !text.trim().is_empty()));
    if role != Role::User && content.iter().any(|part| part.file().is_some()) {
        return Err(invalid(".content", "only the user's messages can have pictures and PDFs"));
    }
    Ok(Message { role, content })
}

/// Reads the field `content`.
fn parts(fields: &mut Fields, content: &mut Vec<Content>) -> Parsed<()> {
    each(fields.take("content"), |item| part(item, content)).map_err(|error| error.within(".content"))
}

fn part(value: Value, content: &mut Vec<Content>) -> Parsed<()> {
    if let Value::String(text) = value {
        content.push(Content::Text(text));
        return Ok(());
    }
    let mut fields = Fields::new(value, &format!("a string, a part with a `type`, or {FILE_OBJECT}"))?;
    if fields.has("base64") || fields.has("media_type") {
        let (media_type, name) = (fields.text("media_type")?, fields.optional_text("name")?);
        content.push(file(&media_type, &name, fields.text("base64")?.into())?);
        return Ok(());
    }
    if !fields.has("type") {
        return Err(invalid("", format!("expected {FILE_OBJECT}, or a part with a `type`")));
    }
    let found = match fields.text("type")?.as_str() {
        "text" | "input_text" | "output_text" => Content::Text(fields.text("text")?),
        "refusal" => Content::Text(fields.text("refusal")?),
        "input_image" if fields.has("file_id") => return Err(not_included(".file_id")),
        "image_url" | "input_image" if fields.0.get("image_url").is_some_and(Value::is_object) => {
            fields.nested("image_url", |mut image| data_url(".url", image.text("url")?, ""))?
        }
        "image_url" | "input_image" => data_url(".image_url", fields.text("image_url")?, "")?,
        "file" => fields.nested("file", file_data)?,
        "input_file" => file_data(fields)?,
        "image" | "document" => {
            let name = fields.optional_text("title")?;
            fields.nested("source", |fields| source(fields, &name))?
        }
        "tool_use" => tool_call(&fields.optional_text("id")?, &fields.text("name")?, fields.take("input")),
        "tool_result" => {
            let has_failed = fields.take("is_error").as_bool().unwrap_or(false);
            content.push(tool_result(&fields.optional_text("tool_use_id")?, has_failed));
            return parts(&mut fields, content);
        }
        // Vendors ignore the reasoning that led to earlier answers.
        "thinking" | "redacted_thinking" => return Ok(()),
        other => {
            let types = "text, image_url, file, input_text, input_image, input_file, image, document, tool_use, \
                         tool_result";
            return Err(unknown(".type", types, other));
        }
    };
    content.push(found);
    Ok(())
}

/// An earlier call as a text. Vendors refuse calls of tools that are not offered, or without their own signatures.
fn tool_call(id: &str, name: &str, arguments: Value) -> Content {
    let arguments = match arguments {
        Value::String(text) => text,
        Value::Null => String::new(),
        other => other.to_string(),
    };
    Content::Text(format!("[tool call {id}: {name}({arguments})]"))
}

/// The line before the result of an earlier call.
fn tool_result(id: &str, has_failed: bool) -> Content {
    Content::Text(format!("[{} of tool call {id}]", if has_failed { "error" } else { "result" }))
}

fn file(media_type: &str, name: &str, base64: Bytes) -> Parsed<Content> {
    Content::from_base64(media_type, name, base64).map_err(|reason| invalid("", reason))
}

/// A file in OpenAI's shape.
fn file_data(mut fields: Fields) -> Parsed<Content> {
    if !fields.has("file_data") && (fields.has("file_id") || fields.has("file_url")) {
        return Err(not_included(""));
    }
    let (name, data) = (fields.optional_text("filename")?, fields.text("file_data")?);
    if data.starts_with(PDF_BEGINNING) {
        return file("application/pdf", &name, data.into());
    }
    data_url(".file_data", data, &name)
}

/// A file in Anthropic's shape.
fn source(mut fields: Fields, name: &str) -> Parsed<Content> {
    match fields.text("type")?.as_str() {
        "base64" => file(&fields.text("media_type")?, name, fields.text("data")?.into()),
        "text" => Ok(Content::from_text_file(name, &fields.text("data")?)),
        "url" | "file" => Err(not_included("")),
        other => Err(unknown(".type", "base64, text", other)),
    }
}

fn data_url(path: &str, url: String, name: &str) -> Parsed<Content> {
    let head = &url[..url.floor_char_boundary(URL_HEAD_BYTES_MAX)];
    let head = head.split_once(',').map_or(head, |(head, _)| head).to_ascii_lowercase();
    let media_type = head.strip_prefix("data:").and_then(|rest| rest.strip_suffix(";base64"));
    match media_type.filter(|_| url.as_bytes().get(head.len()) == Some(&b',')) {
        Some(media_type) => file(media_type, name, Bytes::from(url).slice(head.len() + 1..))
            .map_err(|error| error.within(path)),
        None if head.contains("://") => Err(not_included(path)),
        None => Err(invalid(path, "expected a data URL such as data:image/png;base64,iVBOR...")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_shape_of_a_file_means_the_same() {
        let (png, pdf) = ("data:image/png;base64,QUJD", "data:application/pdf;base64,JVBERi0x");
        let source = |kind: &str, data: &str| json!({"type": "base64", "media_type": kind, "data": data});
        let pictures = json!([png, {"media_type": "IMAGE/PNG", "base64": "QU\nJD"},
            {"type": "image_url", "image_url": {"url": png}}, {"type": "input_image", "image_url": png},
            {"type": "image", "source": source("image/png", "QUJD")}]);
        let documents = json!([{"media_type": "application/pdf", "base64": "JVBERi0x", "name": "a"},
            {"type": "file", "file": {"filename": "a", "file_data": pdf}},
            {"type": "input_file", "filename": "a", "file_data": "JVBERi0x"},
            {"type": "document", "title": "a", "source": source("application/pdf", "JVBERi0x")}]);
        let texts = json!([{"media_type": "text/csv; charset=utf-8", "base64": "QUJD"}, "data:text/plain;base64,QUJD",
            {"type": "document", "source": {"type": "text", "data": "ABC"}}]);
        for (shapes, count) in [(pictures, 5), (documents, 4), (texts, 3)] {
            let files = parse_files(shapes.clone()).unwrap();
            assert_eq!(files, vec![files[0].clone(); count]);
            assert_eq!(parse_files(shapes[0].clone()).unwrap(), files[..1]);
        }
    }

    #[test]
    fn earlier_tool_calls_become_text_in_both_shapes() {
        let openai = json!([{"role": "assistant", "content": null,
            "tool_calls": [{"id": "a", "function": {"name": "orders", "arguments": "{\"id\":7}"}}]},
            {"role": "tool", "tool_call_id": "a", "content": "sent"}, {"role": "assistant", "content": " "}]);
        let anthropic = json!([{"role": "assistant", "content": [{"type": "thinking", "thinking": "hm"},
            {"type": "tool_use", "id": "a", "name": "orders", "input": {"id": 7}}]},
            {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "a", "content": "sent"}]}]);
        let messages = parse_messages(openai).unwrap();
        assert_eq!(messages, parse_messages(anthropic).unwrap());
        assert_eq!(messages[0].content, [Content::Text("[tool call a: orders({\"id\":7})]".into())]);
    }

    #[test]
    fn a_wrong_message_is_named_by_its_index() {
        let user = |part: Value| json!({"role": "user", "content": ["Look.", part]});
        let picture = json!({"media_type": "image/png", "base64": "QUJD"});
        for (wrong, expected) in [
            (json!("hello"), "messages[1]: expected {role, content}; found a string"),
            (json!({"role": "robot", "content": "x"}), "messages[1].role: expected one of user,"),
            (json!({"role": "user"}), "messages[1].content: expected a string or a list of parts"),
            (json!({"role": "assistant", "content": [picture]}), "messages[1].content: only the user's"),
            (user(json!(7)), "messages[1].content[1]: expected a string, a part"),
            (user(json!({"type": "input_audio"})), "messages[1].content[1].type: expected one of text,"),
            (user(json!({"media_type": "image/png"})), "messages[1].content[1].base64: expected a string"),
            (
                user(json!({"media_type": "audio/wav", "base64": ""})),
                "messages[1].content[1]: expected the media",
            ),
            (
                user(json!({"media_type": "text/plain", "base64": "/w=="})),
                "messages[1].content[1]: expected a text",
            ),
            (
                user(json!({"type": "image_url", "image_url": {"url": "https://example.invalid/a.png"}})),
                "messages[1].content[1].image_url.url: URLs and the ids of uploaded files are never fetched",
            ),
            (
                user(json!({"type": "image", "source": {"type": "url"}})),
                "messages[1].content[1].source: URLs",
            ),
        ] {
            let error =
                parse_messages(json!([{"role": "user", "content": "Hi."}, wrong])).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
        assert_eq!(parse_messages(json!({})).unwrap_err().path, "messages");
        assert_eq!(parse_files(json!(["data:image/png;base64"])).unwrap_err().path, "files[0]");
    }
}
