//! The lock, priority, fairness key and budget key that a workflow declares, where a start says nothing about them.
//!
//! They are no part of the request: its fingerprint stays what the client sent.

use api::{ApiError, Result, error};
use bytes::Bytes;
use evaluator::{Caller, EvalRequest, EvalResponse};
use ids::SessionId;
use machine::{Definition, Feature, IfLocked, Lock, NodeKind, conversation_lock, limits};
use offload::offload;
use serde_json::{Value, json};
use tokio::task::block_in_place;
use workflow::{
    evaluate::{self, Template},
    payload::Payload,
};

use super::{Begin, Start, Starts, begin::Delay};
use crate::{conversations::check_name, workflows::WorkflowRef};

impl Starts {
    /// When a session may begin, by its start and its workflow. `None` if the workflow adds nothing.
    pub(crate) async fn declared_begin(
        &self,
        tenant: &str,
        definition: &Definition,
        start: &mut Start,
    ) -> Result<Option<Begin>> {
        if !definition.uses_level_4() {
            return Ok(None);
        }
        // On the heap, as only few starts need the space.
        Box::pin(self.merge_declared(tenant, definition, start)).await.map(Some)
    }

    /// Checks a start that names a conversation.
    pub(super) async fn check_turn(&self, definition: &Definition, id: SessionId) -> Result<()> {
        if !matches!(&definition.nodes[..], [only] if matches!(only.kind, NodeKind::Task { .. })) {
            let detail = "conversation: only a queue, or a workflow of one task, takes it from the start; give this \
                          workflow a `conversation` of its own";
            return Err(ApiError::new(error::INVALID_START, detail));
        }
        let group = self.shards.group_of(id)?;
        self.shards.check_level(group, Feature::Turns.level(), "a task in a conversation needs").await
    }

    /// The key of the lock that a start of a named workflow would take. `input` is JSON text.
    pub async fn lock_of(&self, tenant: &str, workflow: String, input: Bytes) -> Option<String> {
        let (_, definition) = self.workflows.definition(tenant, &WorkflowRef::Name(workflow)).await.ok()?;
        let declared = self.workflows.declared(&definition);
        let template = &declared.admission.lock.as_ref()?.key;
        let input = offload(input.len(), || {
            let input = declared.inputs.complete_payload(Payload::read(input).ok()?).ok()?;
            Some(input.small_fields(&|name| template.contains(name)))
        })?;
        self.render_field(tenant, "lock.key", template, &json!({"input": input})).await.ok()
    }

    async fn merge_declared(
        &self,
        tenant: &str,
        definition: &Definition,
        start: &mut Start,
    ) -> Result<Begin> {
        let declared = self.workflows.declared(definition);
        let (admission, mut begin) = (&declared.admission, start.begin.clone());
        if let Some(priority) = admission.priority.filter(|_| !begin.has_priority) {
            begin.priority = priority;
        }
        // The token for a conversation names it in every start, so that no input can lead to another one.
        let named = begin.lock.take_if(|_| admission.is_conversation && begin.has_conversation);
        begin.has_conversation &= named.is_none();
        if admission.is_conversation && begin.lock.is_some() {
            let detail =
                "lock_key: the workflow's conversation is the lock of its sessions; leave lock_key out";
            return Err(ApiError::new(error::INVALID_START, detail));
        }
        let lock_key = admission.lock.iter().map(|lock| &lock.key);
        let per = declared.budget.as_ref().and_then(|budget| budget.per.as_ref());
        let templates: Vec<&String> =
            lock_key.chain(admission.fairness.iter().map(|(key, _)| key)).chain(per).collect();
        let input = offload(start.input.unparsed_len(), || {
            start.input = declared.inputs.complete_payload(std::mem::take(&mut start.input))?;
            Ok(start.input.small_fields(&|name| templates.iter().any(|template| template.contains(name))))
        });
        let input = input.map_err(|error: workflow::Mismatch| ApiError::invalid(error.to_string()))?;
        let variables = Value::Object([("input".to_owned(), input)].into_iter().collect());
        if let Some(lock) = admission.lock.as_ref().filter(|_| begin.lock.is_none()) {
            if lock.if_locked == IfLocked::Refuse && begin.delay != Delay::None {
                let detail =
                    "a session that starts later cannot be refused, as the workflow's `if_locked` demands";
                return Err(ApiError::new(error::INVALID_START, detail));
            }
            let key = if admission.is_conversation {
                let name = self.render_field(tenant, "conversation.name", &lock.key, &variables).await?;
                check_name(&name).map_err(|detail| ApiError::new(error::INVALID_START, detail))?;
                let key = conversation_lock(&name);
                if named.as_ref().is_some_and(|named| named.key != key) {
                    let detail =
                        format!("conversation: by this input, the workflow names another one, {name:?}");
                    return Err(ApiError::new(error::INVALID_START, detail));
                }
                key
            } else {
                self.render_key(tenant, "lock.key", &lock.key, &variables).await?
            };
            let if_locked = named.map(|named| named.if_locked).filter(|given| *given != IfLocked::Wait);
            begin.lock = Some(Lock { key, if_locked: if_locked.unwrap_or(lock.if_locked), ..lock.clone() });
        }
        // The holder of a token must not choose whose turns and whose budget it uses.
        let fixed = start.begin.fixed_input.as_ref().map(|input| json!({"input": input}));
        let variables = fixed.as_ref().unwrap_or(&variables);
        let explained = |mut refusal: ApiError| {
            if fixed.is_some() && refusal.code == error::INVALID_START {
                refusal
                    .detail
                    .push_str("; a message cannot choose this key: put its fields into the token's `input`");
            }
            refusal
        };
        if let Some((key, weight)) = admission.fairness.as_ref().filter(|_| begin.fairness_key.is_empty()) {
            begin.fairness_key =
                self.render_key(tenant, "fairness.key", key, variables).await.map_err(explained)?;
            begin.fairness_weight = *weight;
        }
        if let Some(per) = per.filter(|_| begin.budget_key.is_none()) {
            begin.budget_key =
                Some(self.render_key(tenant, "limits.per", per, variables).await.map_err(explained)?);
        }
        Ok(begin)
    }

    pub(crate) async fn render_key(
        &self,
        tenant: &str,
        field: &str,
        template: &str,
        variables: &Value,
    ) -> Result<String> {
        let key = self.render_field(tenant, field, template, variables).await?;
        if key.is_empty() || key.len() > limits::NAME_BYTES_MAX {
            let reason = format!("expected 1 to {} bytes; found {}", limits::NAME_BYTES_MAX, key.len());
            return Err(invalid_field(field, &reason));
        }
        Ok(key)
    }

    async fn render_field(
        &self,
        tenant: &str,
        field: &str,
        template: &str,
        variables: &Value,
    ) -> Result<String> {
        let text = match workflow::plain::render(template, variables) {
            Some(text) => text,
            None => {
                let request = EvalRequest::Render(vec![Template::name(field, template)]);
                let payload = block_in_place(|| serde_json::to_vec(variables)).unwrap_or_default();
                match self.workflows.evaluator.evaluate(Caller::request(tenant), &request, &payload).await {
                    Ok(EvalResponse::Texts(mut texts)) => texts.pop().unwrap_or_default(),
                    Ok(_) => {
                        return Err(ApiError::new(error::INTERNAL, "unexpected response from the evaluator"));
                    }
                    Err(busy @ (evaluator::Error::Unavailable(_) | evaluator::Error::Overloaded)) => {
                        return Err(ApiError::new(error::UNAVAILABLE, busy.to_string()));
                    }
                    Err(evaluator::Error::Text(unfit @ evaluate::Error::Unfit { .. })) => {
                        return Err(ApiError::new(error::INVALID_START, format!("the workflow's {unfit}")));
                    }
                    Err(failed) => return Err(invalid_field(field, &failed.to_string())),
                }
            }
        };
        Ok(text)
    }
}

fn invalid_field(field: &str, reason: &str) -> ApiError {
    ApiError::new(error::INVALID_START, format!("the workflow's {field}: {reason}"))
}
