//! The route that tells callers their rights.

use std::sync::Arc;

use api::status::CallerStatus;
use axum::extract::State;

use super::{Caller, Json};
use crate::state::Gateway;

pub(super) async fn get(State(gateway): State<Arc<Gateway>>, Caller(caller): Caller) -> Json<CallerStatus> {
    Json(CallerStatus {
        ready: gateway.cluster.not_ready().is_empty(),
        tenant: caller.tenant.clone(),
        subject: caller.subject.to_string(),
        roles: caller.roles.to_vec(),
        rights: caller.grant.rights().map(|right| right.name().to_owned()).collect(),
    })
}
