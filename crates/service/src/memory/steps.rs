//! Takes the operation of a memory step to the region of its namespace, and carries it out there.
//!
//! The session stays where it is. An update has the step's request, so repeating it has no second effect.

use std::time::Duration;

use api::{ApiError, Result, error};
use engine::{MemoryCall, MemoryReply, Place};
use ids::RegionId;
use machine::{Command, Name, NameKind};
use memory::{Embedded, Embedder, Namespace};
use proto::peer::{
    names_answer::{self, Body as Answer},
    names_question::{
        self, Body as Question,
        memory::{Operation, Search},
    },
};

use super::AgentMemory;
use crate::{
    errors,
    names::{Names, is_temporary, unreadable},
};

/// Pause before a shard or a region is asked again. No session fails because one takes no requests.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Finds the region of a namespace. A step that `creates` it claims a free one.
pub(crate) async fn find(names: &Names, name: &Name, creates: bool) -> Result<Place> {
    loop {
        let found = match creates {
            true => names.claim(name.clone()).await.map(|held| Place::Here { is_claimed: held.is_some() }),
            false => names.locate(name).await.map(|_| Place::Here { is_claimed: false }),
        };
        match found {
            Err(ApiError { lives_in: Some(region), .. }) => return Ok(Place::Elsewhere(region)),
            Err(error) if is_temporary(&error) => tracing::debug!(%error, "namespace not found; retrying"),
            found => return found,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Has a region carry out an operation, or whichever has the namespace by now.
pub(crate) async fn call(
    names: &Names,
    mut region: RegionId,
    name: &Name,
    call: MemoryCall,
) -> Result<MemoryReply> {
    let (tenant, namespace) = (name.tenant.clone(), name.text.clone());
    let operation = match call {
        MemoryCall::Update(update) => {
            let (tenant, namespace) = (tenant.clone(), namespace.clone());
            Operation::Update(record::encode_command(&Command::Memory { tenant, namespace, update }))
        }
        MemoryCall::Read(key) => Operation::Read(key),
        MemoryCall::Search(query, embedded) => {
            let query = serde_json::to_vec(&query).unwrap_or_default().into();
            let Embedded { model, vector } =
                embedded.unwrap_or(Embedded { model: String::new(), vector: Ok(Vec::new()) });
            let (vector, failure) =
                vector.map_or_else(|why| (Vec::new(), why), |vector| (vector, String::new()));
            Operation::Search(Search { query, model, vector, failure })
        }
    };
    let question = names_question::Memory { tenant, namespace, operation: Some(operation) };
    loop {
        match names.ask(region, Question::Memory(question.clone())).await {
            Ok(Some(Answer::Memory(names_answer::Memory { output, degraded }))) => {
                return Ok(MemoryReply { output, degraded });
            }
            Ok(Some(Answer::Region(next))) => region = names.known_region(next).unwrap_or(region),
            Ok(_) => return Err(unreadable("expected the result of a memory step")),
            Err(error) if is_temporary(&error) => {
                tracing::debug!(%error, "memory not reached; retrying");
                // This region asks the directory about the namespace of one that has been removed.
                if !names.layout()?.regions.contains_key(&region) {
                    region = names.region();
                }
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

impl AgentMemory {
    /// Carries out the operation of a step of another region.
    pub(crate) async fn answer_step(&self, call: names_question::Memory) -> Result<Option<Answer>> {
        let names_question::Memory { tenant, namespace: name, operation } = call;
        let (output, degraded) = match operation
            .ok_or_else(|| unreadable("the operation is of a later release"))?
        {
            Operation::Update(command) => {
                let Command::Memory { update, .. } = record::decode_command(&command).map_err(unreadable)?
                else {
                    return Err(unreadable("expected an update of memory"));
                };
                self.update_memory(&tenant, &name, update).await?;
                return Ok(Some(Answer::Memory(names_answer::Memory::default())));
            }
            Operation::Read(key) => {
                let namespace = self.located(tenant, name).await?;
                (engine::read_record(&namespace, &key).map_err(errors::storage)?, None)
            }
            Operation::Search(Search { query, model, vector, failure }) => {
                let query = serde_json::from_slice(&query).map_err(unreadable)?;
                let namespace = self.located(tenant, name).await?;
                // The step has paid for this vector. It is of no use if the regions embed with different models.
                let embedded =
                    Embedded { model, vector: if failure.is_empty() { Ok(vector) } else { Err(failure) } };
                let is_usable = self.memory.embedding_model() == Some(embedded.model.as_str());
                let embedder = is_usable.then_some(&embedded as &dyn Embedder);
                let found =
                    self.memory.search_with(&namespace, query, embedder).await.map_err(errors::memory)?;
                (engine::best_that_fit(found.matches), found.degraded)
            }
        };
        let output =
            serde_json::to_vec(&output).map_err(|why| ApiError::new(error::INTERNAL, why.to_string()))?;
        Ok(Some(Answer::Memory(names_answer::Memory { output: output.into(), degraded })))
    }

    async fn located(&self, tenant: String, name: String) -> Result<Namespace> {
        let group = self.names.locate(&Name::new(NameKind::Namespace, &tenant, &name)).await?.clone();
        Ok(Namespace { group, tenant, name })
    }
}
