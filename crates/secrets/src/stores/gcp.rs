//! Google's Secret Manager.

use google_cloud_auth::credentials::{Builder, CacheableResource, Credentials};
use http::{Extensions, HeaderMap};
use parking_lot::Mutex;
use reqwest::{Method, StatusCode, header::AUTHORIZATION};

use super::{
    Context,
    endpoint::{Endpoints, bytes_at, send},
};
use crate::{Error, google_reason};

pub(super) const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

#[derive(Default)]
pub(super) struct Gcp {
    endpoints: Endpoints,
    /// The default credentials of the process, once they are found. They renew their token.
    pub(super) credentials: Mutex<Option<Credentials>>,
}

impl Gcp {
    /// The text of a version of a secret.
    pub(super) async fn read(&self, context: &Context, version: &str) -> Result<String, Error> {
        let url = context.options.gcp_url.clone().unwrap_or_else(|| url_of(version));
        let request = self.endpoints.get("GCP", url)?.request(Method::GET, &format!("v1/{version}:access"));
        let headers = self.headers().await?;
        if let Some(token) = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()) {
            context.redactor.learn(token.trim_start_matches("Bearer "));
        }
        let response = send(request.headers(headers)).await?;
        if response.status == StatusCode::UNAUTHORIZED {
            // The library would send the same token until it expires.
            *self.credentials.lock() = None;
        }
        // The second is the answer for a version that is disabled or destroyed.
        let is_missing = (response.status == StatusCode::NOT_FOUND && response.body.is_object())
            || response.body["error"]["status"] == "FAILED_PRECONDITION";
        let bytes = bytes_at(&response.into_body(is_missing)?, "/payload/data")?;
        String::from_utf8(bytes).map_err(|_| Error::missing("the secret is not a text in UTF-8"))
    }

    /// The token, and the project that pays for the requests of a user.
    async fn headers(&self) -> Result<HeaderMap, Error> {
        let failed = |reason: String| Error::unavailable(format!("credentials for GCP: {reason}"));
        let known = self.credentials.lock().clone();
        let credentials = match known {
            Some(credentials) => credentials,
            None => {
                let found = Builder::default().with_scopes([SCOPE]).build();
                let found = found.map_err(|error| failed(google_reason(&error)))?;
                self.credentials.lock().insert(found).clone()
            }
        };
        match credentials.headers(Extensions::new()).await {
            Ok(CacheableResource::New { data, .. }) => Ok(data),
            Ok(CacheableResource::NotModified) => Err(failed("the library has given no token".to_owned())),
            Err(error) => {
                if !error.is_transient() {
                    // The library never asks again after such an error, and the file may be replaced.
                    *self.credentials.lock() = None;
                }
                Err(failed(google_reason(&error)))
            }
        }
    }
}

/// A regional secret is known only to the service of its region.
pub(super) fn url_of(version: &str) -> String {
    match version.split('/').collect::<Vec<_>>()[..] {
        [_, _, "locations", location, ..] => format!("https://secretmanager.{location}.rep.googleapis.com"),
        _ => "https://secretmanager.googleapis.com".to_owned(),
    }
}
