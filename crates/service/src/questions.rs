//! Hands what other regions ask about names to the service that knows.

use api::Result;
use proto::peer::{
    NamesAnswer, NamesQuestion, names_answer::Body as Answer, names_question::Body as Question,
};

use crate::{
    memory::AgentMemory,
    names::{answer_of, unreadable},
    schedules::Schedules,
};

/// Answers a question of another region, on a node of the cluster that owns this one's sessions.
///
/// # Errors
///
/// Another node, or a later attempt, may be able to answer.
pub async fn answer_names(
    memory: &AgentMemory,
    schedules: &Schedules,
    NamesQuestion { from, keys, body }: NamesQuestion,
) -> Result<NamesAnswer> {
    let names = &memory.names;
    let answer = async {
        match body.ok_or_else(|| unreadable("the question is of a later release"))? {
            Question::Find(find) => names.answer_find(names.peer(from, &keys)?, find).await,
            Question::List(list) => names.answer_list(names.peer(from, &keys)?, list).await,
            Question::Release(release) => names.answer_release(release).await,
            Question::Retire(name) => {
                let name = record::decode_name(Some(name)).map_err(unreadable)?;
                Ok(names.retire(&name).await?.map(|at| Answer::RetiredAt(at.0)))
            }
            Question::Memory(call) => memory.answer_step(call).await,
            Question::Start(start) => schedules.answer_start(start).await,
            Question::Running(id) => {
                let is_running = schedules.is_running_here(id.parse().map_err(unreadable)?).await?;
                Ok(is_running.then_some(Answer::Session(id)))
            }
        }
    };
    answer_of(Box::pin(answer).await)
}
