//! Google's Secret Manager.

use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};
use reqwest::{Method, StatusCode, header::AUTHORIZATION};

use super::{
    Context,
    endpoint::{Endpoint, bytes_at, send, sensitive},
    few_retries,
};
use crate::{Error, Redactor};

const URL: &str = "https://secretmanager.googleapis.com";

pub(super) struct Gcp {
    endpoint: Endpoint,
    credentials: GcpCredentialProvider,
    redactor: Redactor,
}

impl Gcp {
    pub(super) fn new(context: &Context) -> Result<Self, Error> {
        // The library offers its credentials only as part of a bucket, which is never called.
        let mut builder =
            GoogleCloudStorageBuilder::new().with_bucket_name("unused").with_retry(few_retries());
        if let Some(path) = context.variable("GOOGLE_APPLICATION_CREDENTIALS") {
            builder = builder.with_application_credentials(path);
        }
        let bucket =
            builder.build().map_err(|error| Error::missing(format!("credentials for GCP: {error}")))?;
        Ok(Self {
            endpoint: Endpoint::new("GCP", context.options.gcp_url.as_deref().unwrap_or(URL), None)?,
            credentials: bucket.credentials().clone(),
            redactor: context.redactor.clone(),
        })
    }

    /// The text of a version of a secret.
    pub(super) async fn read(&self, version: &str) -> Result<String, Error> {
        let credential = self.credentials.get_credential().await;
        let credential =
            credential.map_err(|error| Error::unavailable(format!("credentials for GCP: {error}")))?;
        self.redactor.learn(&credential.bearer);
        let request = self.endpoint.request(Method::GET, &format!("v1/{version}:access"));
        let authorization = sensitive(&format!("Bearer {}", credential.bearer))?;
        let response = send(request.header(AUTHORIZATION, authorization)).await?;
        // The second is the answer for a version that is disabled or destroyed.
        let is_missing = (response.status == StatusCode::NOT_FOUND && response.body.is_object())
            || response.body["error"]["status"] == "FAILED_PRECONDITION";
        let bytes = bytes_at(&response.into_body(is_missing)?, "/payload/data")?;
        String::from_utf8(bytes).map_err(|_| Error::missing("the secret is not a text in UTF-8"))
    }
}
