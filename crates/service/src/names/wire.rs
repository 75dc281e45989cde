//! Takes questions about names to other regions, and the errors of the API back.

use std::time::Duration;

use api::{ApiError, CODES, Result, error};
use bytes::Bytes;
use ids::RegionId;
use mesh::{Layout, Patience};
use proto::peer::{
    NamesAnswer, NamesQuestion,
    names_answer::{self, Body as Answer},
    names_question::Body as Question,
    region_answer, region_question,
};

use super::Names;

/// Long enough for a takeover, and short enough for a router to try again.
const PATIENCE: Patience = Patience { next_after: Duration::from_secs(2), timeout: Duration::from_secs(12) };

impl Names {
    /// Asks the owner of a region's sessions, which may be this cluster.
    pub(crate) async fn ask(&self, region: RegionId, question: Question) -> Result<Option<Answer>> {
        let mesh = self.mesh()?;
        let question =
            NamesQuestion { from: self.region().0.into(), keys: keys(&mesh.layout()), body: Some(question) };
        match Box::pin(mesh.ask_region(region, region_question::Body::Names(question), PATIENCE)).await {
            Ok(region_answer::Body::Names(NamesAnswer { body: Some(Answer::Refusal(refusal)) })) => {
                let known = CODES.iter().copied().find(|known| known.name == refusal.code);
                let error = ApiError::new(known.unwrap_or(error::INTERNAL), refusal.detail);
                Err(ApiError { retry_after_ms: refusal.retry_after_ms, ..error })
            }
            Ok(region_answer::Body::Names(answer)) => Ok(answer.body),
            Ok(_) => Err(unreadable("the answer is to another question")),
            Err(status) => {
                let detail = format!("cannot ask region {}: {}", self.region_name(region), status.message());
                Err(ApiError { retry_after_ms: Some(1_000), ..ApiError::new(error::UNAVAILABLE, detail) })
            }
        }
    }

    /// The region that an answer names.
    pub(crate) fn known_region(&self, number: u32) -> Result<RegionId> {
        let (region, layout) = (region(number)?, self.layout()?);
        if layout.regions.contains_key(&region) {
            return Ok(region);
        }
        let detail =
            format!("this node knows no region {number}: give all machines the same list of regions");
        Err(ApiError::new(error::UNAVAILABLE, detail))
    }

    /// The region that asks about pointers. Refuses one that would choose other directories than this one.
    pub(crate) fn peer(&self, from: u32, their_keys: &[u32]) -> Result<RegionId> {
        let own_keys = keys(&*self.layout()?);
        if own_keys != their_keys {
            let detail =
                format!("`keys` is {own_keys:?} here, and not {their_keys:?}: give all machines the same");
            return Err(ApiError::new(error::UNAVAILABLE, detail));
        }
        self.known_region(from)
    }
}

/// The result of a question as its answer. Only what another node or a later attempt may overcome remains an error.
pub(crate) fn answer_of(result: Result<Option<Answer>>) -> Result<NamesAnswer> {
    let body = match result {
        Ok(body) => body,
        Err(ApiError { lives_in: Some(region), .. }) => Some(Answer::Region(region.0.into())),
        Err(error) if error.code.status == 503 || error.code == error::STANDBY => return Err(error),
        Err(ApiError { code, detail, retry_after_ms, .. }) => Some(Answer::Refusal(names_answer::Refusal {
            code: code.name.to_owned(),
            detail,
            retry_after_ms,
        })),
    };
    Ok(NamesAnswer { body })
}

/// Whether an error says only that a shard or a region takes no requests at the moment.
pub(crate) fn is_temporary(error: &ApiError) -> bool {
    error.code.status == 503
        || [error::STANDBY, error::OVERLOADED, error::WRITES_STOPPED].contains(&error.code)
}

/// The error for a message of another region that makes no sense.
pub(crate) fn unreadable(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(error::INTERNAL, format!("cannot read the message of another region: {why}"))
}

fn keys(layout: &Layout) -> Vec<u32> {
    layout.keys.iter().map(|region| region.0.into()).collect()
}

pub(super) fn region(number: u32) -> Result<RegionId> {
    u16::try_from(number).map(RegionId).map_err(unreadable)
}

pub(super) fn id_bytes(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

pub(super) fn id(bytes: &[u8]) -> Result<u128> {
    bytes.try_into().map(u128::from_be_bytes).map_err(unreadable)
}
