//! When a login that Vault has refused may be tried again.
//!
//! By default, Vault locks an AppRole for all its holders after five wrong secret ids, and forgets them only after 15
//! minutes without one. So no pause would be long enough for several nodes.

use std::time::Duration;

use reqwest::StatusCode;
use tokio::time::Instant;

use super::{Login, endpoint::Response};
use crate::Error;

const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The last refusal of a login.
pub(super) struct Refusal {
    credential: String,
    error: Error,
    at: Instant,
    /// `None` if only another credential can help.
    pause: Option<Duration>,
}

impl Refusal {
    /// The error for a response that is no success. Records it in `last` if it is a refusal.
    pub(super) fn record(
        last: &mut Option<Self>,
        login: &Login,
        credential: &str,
        response: &Response,
    ) -> Error {
        let (status, reason) = (response.status, response.body["errors"][0].as_str());
        let mut message = format!("login: {}", response.reason());
        // A Vault that is sealed, busy or behind a proxy that has failed has not judged the credential.
        let Some(reason) =
            reason.filter(|_| [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN].contains(&status))
        else {
            return Error::unavailable(message);
        };
        // These concern the settings of Vault, and do not count towards its lock. Nor does the 403 of a locked role.
        let is_setting = reason.contains("CIDR") || reason.contains("missing client token");
        let is_wrong =
            matches!(login, Login::AppRole { .. }) && status == StatusCode::BAD_REQUEST && !is_setting;
        if is_wrong {
            message.push_str("; this secret id is not sent again, or Vault would lock the role: replace it");
        }
        let before = last.as_ref().filter(|last| last.credential == credential).and_then(|last| last.pause);
        let pause = (!is_wrong).then(|| before.map_or(PAUSE_MIN, |pause| (2 * pause).min(PAUSE_MAX)));
        let error = Error::unavailable(message);
        *last =
            Some(Self { credential: credential.to_owned(), error: error.clone(), at: Instant::now(), pause });
        error
    }

    /// Fails as the login did, for as long as this credential has to rest.
    pub(super) fn check(&self, credential: &str) -> Result<(), Error> {
        let rests = credential == self.credential && self.pause.is_none_or(|pause| self.at.elapsed() < pause);
        if rests { Err(self.error.clone()) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn refuse(last: &mut Option<Refusal>, status: u16, reason: &str) {
        let login =
            Login::AppRole { mount: "approle".into(), role_id: "node".into(), secret_id: "ID".into() };
        let response =
            Response { status: StatusCode::from_u16(status).unwrap(), body: json!({"errors": [reason]}) };
        assert!(Refusal::record(last, &login, "id", &response).is_unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_id_rests_for_good_and_a_locked_role_is_tried_ever_more_slowly() {
        let mut last = None;
        for status in [412, 429, 500, 503] {
            refuse(&mut last, status, "not now");
            assert!(last.is_none(), "{status}");
        }
        for seconds in [5, 10, 20, 40, 60, 60] {
            refuse(&mut last, 403, "permission denied");
            tokio::time::advance(Duration::from_secs(seconds - 1)).await;
            assert!(last.as_ref().unwrap().check("id").is_err());
            tokio::time::advance(Duration::from_secs(1)).await;
            assert_eq!(last.as_ref().unwrap().check("id"), Ok(()));
        }
        refuse(&mut last, 400, "invalid role or secret ID");
        tokio::time::advance(Duration::from_hours(24)).await;
        let last = last.unwrap();
        assert!(last.check("id").is_err() && last.check("another").is_ok());
    }
}
