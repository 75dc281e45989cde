//! Questions about the world's state to the witness.

use std::time::Duration;

use api::{ApiError, Result, error};
use ids::RegionId;
use machine::{Command, world::WorldUpdate};
use mesh::{Mesh, Patience};
use proto::peer::{StateAnswer, StateQuestion, state_question::Body, witness_answer, witness_question};

/// The witness holds a question for up to a second.
const PATIENCE: Patience =
    Patience { next_after: Duration::from_millis(2_500), timeout: Duration::from_secs(8) };

/// What the witness has answered.
#[derive(Debug, Default)]
pub(super) struct Answer {
    /// The id of its cluster; `None` until it is upgraded and finalized.
    pub(super) witness: Option<u128>,
    pub(super) revision: u64,
    pub(super) members: Vec<RegionId>,
    /// A [`WorldUpdate::Mirror`] with the next entries, if there is anything new.
    pub(super) page: Option<WorldUpdate>,
    pub(super) is_done: bool,
}

pub(super) async fn ask(mesh: &Mesh, body: Body) -> Result<Answer> {
    let question = witness_question::Body::State(StateQuestion { body: Some(body) });
    match Box::pin(mesh.ask_witness(question, PATIENCE)).await {
        Ok(witness_answer::Body::State(answer)) => read(&answer),
        Ok(_) => Err(ApiError::new(error::INTERNAL, "the witness has answered another question")),
        Err(status) if status.code() == mesh::Code::Unimplemented => Ok(Answer::default()),
        Err(status) => Err(unavailable(&format!("cannot ask the witness: {}", status.message()))),
    }
}

/// Asks the witness to carry out a [`WorldUpdate::Put`].
pub(super) async fn put(mesh: &Mesh, update: WorldUpdate) -> Result<Answer> {
    ask(mesh, Body::Put(record::encode_command(&update.into()))).await
}

pub(super) fn unavailable(cause: &str) -> ApiError {
    let detail = format!("{cause}. See `orchestra regions status`, and repeat the request");
    ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::UNAVAILABLE, detail) }
}

fn read(answer: &StateAnswer) -> Result<Answer> {
    let page = match (!answer.page.is_empty()).then(|| record::decode_command(&answer.page)) {
        None => None,
        Some(Ok(Command::World(page))) => Some(*page),
        Some(_) => return Err(ApiError::new(error::INTERNAL, "cannot read the entries of the witness")),
    };
    Ok(Answer {
        witness: answer.witness[..].try_into().ok().map(u128::from_be_bytes),
        revision: answer.revision,
        members: answer
            .members
            .iter()
            .filter_map(|number| u16::try_from(*number).ok())
            .map(RegionId)
            .collect(),
        page,
        is_done: answer.is_done,
    })
}
