//! The messages before the model's turns: the earlier ones, and the prompt with its files.
//!
//! Some vendors and chat templates want the roles to alternate, and many servers take only a string as content. So
//! neighbours of the same role become one message, and neighbouring texts become one text.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::{Content, File, Message, Request, Role};

/// A message of the user or the model.
#[derive(Debug)]
pub(crate) struct VendorMessage<'a> {
    pub(crate) is_user: bool,
    /// Never empty.
    pub(crate) parts: Vec<VendorPart<'a>>,
}

/// A part of such a message.
#[derive(Debug)]
pub(crate) enum VendorPart<'a> {
    Text(Cow<'a, str>),
    File(&'a File),
}

impl VendorMessage<'_> {
    /// Its role, as all wire formats but Gemini's name it.
    pub(crate) fn role(&self) -> &'static str {
        if self.is_user { "user" } else { "assistant" }
    }

    /// Its role and its content, which is a string if it has no files, and otherwise a list of parts.
    pub(crate) fn written(&self, part: impl Fn(&VendorPart<'_>) -> Value) -> Value {
        let mut message = json!({"role": self.role()});
        message["content"] = match &self.parts[..] {
            [VendorPart::Text(text)] => Value::from(&**text),
            parts => parts.iter().map(part).collect(),
        };
        message
    }
}

/// The request's own system message, followed by those among its earlier messages.
pub(super) fn system(request: &Request) -> Cow<'_, str> {
    let messages = request.messages.iter().filter(|message| message.role == Role::System);
    let mut system = Cow::Borrowed(request.system.as_str());
    for text in messages.flat_map(|message| &message.content).filter_map(Content::text) {
        join(&mut system, text);
    }
    system
}

/// The messages. `preface` comes before all of them, and is empty unless the system message has to go there.
pub(super) fn messages<'a>(
    request: &'a Request,
    preface: Cow<'a, str>,
    prompt: Cow<'a, str>,
) -> Vec<VendorMessage<'a>> {
    let mut messages = Vec::new();
    if !preface.is_empty() {
        push(&mut messages, true, VendorPart::Text(preface));
    }
    extend(&mut messages, &request.messages);
    // Models answer best if the question follows the files.
    for content in &request.files {
        push(&mut messages, true, part(content));
    }
    if !prompt.trim().is_empty() || messages.is_empty() {
        push(&mut messages, true, VendorPart::Text(prompt));
    }
    messages
}

/// Appends those of the given messages that are the user's or the model's.
pub(super) fn extend<'a>(messages: &mut Vec<VendorMessage<'a>>, given: &'a [Message]) {
    for message in given.iter().filter(|message| message.role != Role::System) {
        for content in &message.content {
            push(messages, message.role == Role::User, part(content));
        }
    }
}

fn part(content: &Content) -> VendorPart<'_> {
    match content {
        Content::Text(text) => VendorPart::Text(Cow::Borrowed(text)),
        Content::File(file) => VendorPart::File(file),
    }
}

fn push<'a>(messages: &mut Vec<VendorMessage<'a>>, is_user: bool, part: VendorPart<'a>) {
    let Some(last) = messages.last_mut().filter(|last| last.is_user == is_user) else {
        messages.push(VendorMessage { is_user, parts: vec![part] });
        return;
    };
    if let (Some(VendorPart::Text(before)), VendorPart::Text(text)) = (last.parts.last_mut(), &part) {
        join(before, text);
    } else {
        last.parts.push(part);
    }
}

/// Appends a paragraph.
pub(super) fn join(before: &mut Cow<'_, str>, text: &str) {
    let gap = if before.is_empty() || text.starts_with("\n\n") { "" } else { "\n\n" };
    before.to_mut().extend([gap, text]);
}
