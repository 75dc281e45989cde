//! The route that tells callers their rights.

use std::sync::Arc;

use api::{Result, status::CallerStatus};
use axum::extract::State;

use super::{Caller, Json, tokens};
use crate::state::Gateway;

pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    Caller(caller): Caller,
) -> Result<Json<CallerStatus>> {
    Ok(Json(CallerStatus {
        ready: gateway.cluster.not_ready().is_empty(),
        quorum_lost: gateway.cluster.has_lost_quorum(),
        suspended_at: gateway.quotas.suspended_at(&caller.tenant)?.map(api::Text),
        tenant: caller.tenant.clone(),
        subject: caller.subject.to_string(),
        roles: caller.roles.to_vec(),
        rights: caller.grant.rights().map(|right| right.name().to_owned()).collect(),
        grantable_roles: tokens::grantable_roles(&gateway, &caller),
        expires_at: tokens::expiry(&gateway, &caller).map(api::Text),
    }))
}
