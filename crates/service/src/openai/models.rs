//! What the parameter `model` may name.

use std::{collections::BTreeSet, sync::Arc};

use api::{ApiError, error, openai::Error};
use serde_json::{Value, json};
use workflow::{Declared, Exposure};

use super::{OpenAi, Result};

/// What answers a chat.
pub(super) enum Model {
    /// The chain of a role, or `provider/model`.
    Role(String),
    Workflow(String, Arc<Declared>),
}

impl OpenAi {
    /// Unlike the role of an agent, an unknown name never stands for `default`: its client has chosen a model.
    pub(super) async fn model(&self, tenant: &str, name: &str) -> Result<Model> {
        let workflow = name.strip_prefix("workflow:");
        if let Some(role) = self.role(name).filter(|_| workflow.is_none()) {
            return Ok(Model::Role(role));
        }
        let workflow = workflow.unwrap_or(name);
        if let Some(declared) = self.workflows.exposed(tenant, workflow, Exposure::OpenAi).await? {
            return Ok(Model::Workflow(workflow.to_owned(), declared));
        }
        if self.providers.roles().is_empty() {
            return Err(not_found(providers::NO_PROVIDER_ADVICE.to_owned()));
        }
        let name: String = name.chars().take(machine::limits::NAME_BYTES_MAX).collect();
        let known = self.model_names(tenant, api::workflows::PAGE_MAX).await?;
        let unknown = workflow::unknown("model", &name, known.iter().map(String::as_str));
        Err(not_found(format!(
            "{unknown}; GET /v1/models lists the roles, their models and the exposed workflows"
        )))
    }

    fn role(&self, name: &str) -> Option<String> {
        let roles = self.providers.roles();
        if let Some((role, _)) = roles.get_key_value(name.strip_prefix("role:").unwrap_or(name)) {
            return Some(role.clone());
        }
        let named = name.split_once('/');
        let mut links = roles.values().flatten();
        if links.clone().any(|link| named == Some((link.provider.as_str(), link.model.as_str()))) {
            return Some(name.to_owned());
        }
        // So a client that has changed only its base URL gets the fallback of the role that begins with its model.
        let begun = roles.iter().find(|(_, chain)| chain.first().is_some_and(|link| link.model == name));
        begun.map(|(role, _)| role.clone()).or_else(|| {
            links.find(|link| link.model == name).map(|link| format!("{}/{}", link.provider, link.model))
        })
    }

    /// The model of embeddings, if a client's name stands for it.
    pub(super) fn embedding_model(&self, name: &str) -> Result<&str> {
        let Some(model) = &self.embedding_model else {
            return Err(not_found("no model of embeddings is configured: set `memory.embed`".to_owned()));
        };
        let is_named = model == name || model.split_once('/').is_some_and(|(_, bare)| bare == name);
        is_named
            .then_some(model.as_str())
            .ok_or_else(|| not_found(format!("the model of embeddings is `{model}`")))
    }

    async fn model_names(&self, tenant: &str, workflows_max: usize) -> Result<Vec<String>> {
        let roles = self.providers.roles();
        let links = roles.values().flatten().map(|link| format!("{}/{}", link.provider, link.model));
        let models: BTreeSet<String> = links.chain(self.embedding_model.clone()).collect();
        let (workflows, _) =
            self.workflows.all_exposed(tenant, Exposure::OpenAi, (None, workflows_max)).await?;
        let workflows = workflows.into_iter().map(|(name, _)| format!("workflow:{name}"));
        Ok(roles.keys().cloned().chain(models).chain(workflows).collect())
    }

    /// The list of models. It is whole, because OpenAI's has no cursor.
    pub async fn list_models(&self, tenant: &str) -> Result<Value> {
        let models: Value =
            self.model_names(tenant, usize::MAX).await?.iter().map(|name| described(name)).collect();
        Ok(json!({"object": "list", "data": models}))
    }

    /// A model by any of its names.
    pub async fn get_model(&self, tenant: &str, name: &str) -> Result<Value> {
        if self.embedding_model(name).is_err() {
            self.model(tenant, name).await?;
        }
        Ok(described(name))
    }
}

/// Clients require `created`, which a role does not have.
fn described(name: &str) -> Value {
    json!({"id": name, "object": "model", "created": 0, "owned_by": "orchestra"})
}

fn not_found(detail: String) -> Error {
    Error { param: Some("model".to_owned()), ..ApiError::new(error::MODEL_NOT_FOUND, detail).into() }
}
