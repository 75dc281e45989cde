//! The message of a client. Protobuf's JSON has two names for a field, and takes an empty string for an absent one.

use api::{ApiError, openai::Object};
use machine::{hash, limits::NAME_BYTES_MAX};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    agent::Exchange,
    error::{Fault, Result},
};
use crate::http::sessions::idempotency_key;

pub(super) fn read_params<T: DeserializeOwned>(params: Value) -> api::Result<T> {
    if ["historyLength", "history_length"].iter().any(|name| {
        [&params, &params["configuration"]].iter().any(|of| of[name].as_i64().is_some_and(i64::is_negative))
    }) {
        return Err(ApiError::invalid("historyLength: expected 0 or more"));
    }
    serde_json::from_value(params).map_err(|error| ApiError::invalid(format!("params: {error}")))
}

#[derive(Deserialize)]
struct Params {
    message: Message,
    configuration: Option<Configuration>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Configuration {
    #[serde(alias = "return_immediately")]
    return_immediately: Option<bool>,
    #[serde(alias = "task_push_notification_config")]
    task_push_notification_config: Option<Object>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Message {
    #[serde(alias = "message_id")]
    message_id: String,
    #[serde(alias = "context_id")]
    context_id: Option<String>,
    #[serde(alias = "task_id")]
    task_id: Option<String>,
    role: Value,
    parts: Vec<Object>,
}

/// The parameters of `SendMessage`.
pub(super) struct Sending {
    pub(super) message: Sent,
    pub(super) returns_immediately: bool,
}

/// A message that has been checked.
pub(super) struct Sent {
    /// The idempotency key for what the message does.
    pub(super) key: String,
    pub(super) context: Option<String>,
    pub(super) task: Option<String>,
    pub(super) content: Content,
}

/// The parts of a message, by kind.
#[derive(Default)]
pub(super) struct Content {
    /// All texts, as paragraphs.
    pub(super) text: Option<String>,
    pub(super) data: Vec<Value>,
    /// As workflows have them.
    pub(super) files: Vec<Value>,
}

impl Sending {
    pub(super) fn read(params: Value, exchange: &Exchange) -> Result<Self> {
        let Params { message, configuration } = read_params(params)?;
        let configuration = configuration.unwrap_or_default();
        if configuration.task_push_notification_config.is_some() {
            return Err(Fault::no_push_notifications());
        }
        let Message { message_id, context_id, task_id, role, parts } = message;
        let [context, task] = [context_id, task_id].map(|id| id.filter(|id| !id.is_empty()));
        let wrong = [
            (message_id.is_empty(), "messageId: expected a unique text".to_owned()),
            (role != "ROLE_USER" && role != 1, "role: expected ROLE_USER".to_owned()),
            (parts.is_empty(), "parts: expected at least one".to_owned()),
            (
                context.as_ref().is_some_and(|context| context.len() > NAME_BYTES_MAX),
                format!("contextId: expected at most {NAME_BYTES_MAX} bytes"),
            ),
        ];
        if let Some((_, detail)) = wrong.into_iter().find(|(is_wrong, _)| *is_wrong) {
            return Err(ApiError::invalid(format!("message.{detail}")).into());
        }
        let mut content = Content::default();
        for (index, part) in parts.into_iter().enumerate() {
            let invalid =
                |expected| ApiError::invalid(format!("message.parts[{index}]: expected {expected}"));
            content.add(part).map_err(invalid)?;
        }
        // Clients choose the ids, and some count from 1. So only the same message of the same caller is a repetition.
        let key = idempotency_key(&exchange.request.headers)?.unwrap_or_else(|| {
            // The context of a task follows from it, so a repeated answer may name it or not.
            let place = task.as_ref().or(context.as_ref());
            let all = serde_json::to_string(&(place, &content.text, &content.data, &content.files));
            let (subject, agent) = (&*exchange.caller.subject, exchange.client.name.as_str());
            format!("a2a-{:032x}", hash(&[subject, agent, &message_id, &all.unwrap_or_default()]))
        });
        let returns_immediately = configuration.return_immediately.unwrap_or_default();
        Ok(Self { message: Sent { key, context, task, content }, returns_immediately })
    }
}

impl Content {
    /// The error is what was expected.
    fn add(&mut self, mut part: Object) -> Result<(), &'static str> {
        let data = part.shift_remove("data");
        let mut take = |name: &str| match part.shift_remove(name) {
            Some(Value::String(text)) => Ok(Some(text)),
            None | Some(Value::Null) => Ok(None),
            Some(_) => Err("strings as `text`, `raw`, `url`, `filename` and `mediaType`"),
        };
        let media_type =
            [take("mediaType")?, take("media_type")?].into_iter().flatten().find(|of| !of.is_empty());
        let mut file = json!({"media_type": media_type.as_deref().unwrap_or("application/octet-stream")});
        if let Some(name) = take("filename")?.filter(|name| !name.is_empty()) {
            file["name"] = name.into();
        }
        let is_base64 =
            |raw: &str| raw.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/-_=".contains(&byte));
        match (take("text")?, take("raw")?, take("url")?, data) {
            (Some(text), None, None, None) => match &mut self.text {
                Some(before) => before.extend(["\n\n", &text]),
                None => self.text = Some(text),
            },
            (None, Some(raw), None, None) if is_base64(&raw) => {
                file["base64"] = raw.into();
                self.files.push(file);
            }
            (None, Some(_), None, None) => return Err("Base64 as `raw`"),
            (None, None, Some(url), None) => {
                file["url"] = url.into();
                self.files.push(file);
            }
            (None, None, None, Some(mut data)) => {
                normalize(&mut data);
                self.data.push(data);
            }
            _ => return Err("exactly one of `text`, `raw`, `url` and `data`"),
        }
        Ok(())
    }
}

/// Undoes what Protobuf does to JSON: it has no integers, and its objects have no order.
fn normalize(value: &mut Value) {
    /// From here on, not every integer is a double.
    const EXACT: f64 = 9_007_199_254_740_992.0;
    match value {
        Value::Number(number) => {
            if let Some(whole) =
                number.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < EXACT)
            {
                #[expect(clippy::cast_possible_truncation, reason = "it is whole, and within the range")]
                let whole = whole as i64;
                *number = whole.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(normalize);
        }
        _ => {}
    }
}
