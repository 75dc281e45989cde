//! AWS Secrets Manager and KMS. Credentials are found, and requests signed, as for backups in S3.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use object_store::{
    aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsAuthorizer, AwsCredentialProvider},
    client::HttpRequestBody,
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    Context, Direction,
    endpoint::{Endpoint, Endpoints, Response, bytes_at, send, sensitive, text_at},
    few_retries,
};
use crate::Error;

/// An API of AWS.
struct Service<'a> {
    /// In its host name and in signatures.
    name: &'static str,
    /// What precedes the names of its operations.
    target: &'static str,
    /// The variable with its URL.
    variable: &'static str,
    configured_url: Option<&'a str>,
}

pub(super) struct Aws {
    credentials: AwsCredentialProvider,
    endpoints: Endpoints,
}

impl Aws {
    pub(super) fn new(context: &Context) -> Result<Self, Error> {
        // The library offers its credentials only as part of a bucket, which is never called.
        let mut builder = AmazonS3Builder::new().with_retry(few_retries());
        for (name, value) in context.variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
            if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
                builder = builder.with_config(key, value.as_str());
            }
        }
        if let Some(region) = &context.options.aws_region {
            builder = builder.with_region(region.as_str());
        }
        let bucket = builder.with_bucket_name("unused").build();
        let bucket = bucket.map_err(|error| Error::missing(format!("credentials for AWS: {error}")))?;
        Ok(Self { credentials: bucket.credentials().clone(), endpoints: Endpoints::default() })
    }

    /// The text of the current version of a secret.
    pub(super) async fn read(&self, context: &Context, id: &str) -> Result<String, Error> {
        let service = Service {
            name: "secretsmanager",
            target: "secretsmanager",
            variable: "AWS_ENDPOINT_URL_SECRETS_MANAGER",
            configured_url: context.options.aws_secrets_url.as_deref(),
        };
        let response = self.call(context, &service, id, "GetSecretValue", &json!({"SecretId": id})).await?;
        // The second is the answer for a secret that is marked for deletion.
        let kind = response.body["__type"].as_str().unwrap_or_default();
        let is_missing =
            kind.ends_with("ResourceNotFoundException") || kind.ends_with("InvalidRequestException");
        let body = response.into_body(is_missing)?;
        if body["SecretBinary"].is_string() {
            return Err(Error::missing("the secret is binary; store it as a string"));
        }
        text_at(&body, "/SecretString").map(str::to_owned)
    }

    pub(super) async fn transform(
        &self,
        context: &Context,
        id: &str,
        direction: Direction,
        input: &[u8],
    ) -> Result<Vec<u8>, Error> {
        let service = Service {
            name: "kms",
            target: "TrentService",
            variable: "AWS_ENDPOINT_URL_KMS",
            configured_url: context.options.aws_kms_url.as_deref(),
        };
        let (operation, given, returned) = match direction {
            Direction::Wrap => ("Encrypt", "Plaintext", "/CiphertextBlob"),
            Direction::Unwrap => ("Decrypt", "CiphertextBlob", "/Plaintext"),
        };
        // Policies can require the context, and it keeps a node from decrypting what others have under the same key.
        let mut body = json!({"KeyId": id, "EncryptionContext": {"application": "orchestra"}});
        body[given] = STANDARD.encode(input).into();
        bytes_at(&self.call(context, &service, id, operation, &body).await?.into_body(false)?, returned)
    }

    async fn call(
        &self,
        context: &Context,
        service: &Service<'_>,
        id: &str,
        operation: &str,
        body: &Value,
    ) -> Result<Response, Error> {
        let region = region(context, id)?;
        let endpoint = self.endpoint(context, service, region)?;
        let credential = self.credentials.get_credential().await;
        let credential =
            credential.map_err(|error| Error::unavailable(format!("credentials for AWS: {error}")))?;
        for secret in [&credential.secret_key].into_iter().chain(&credential.token) {
            context.redactor.learn(secret);
        }
        // The signer panics on what a header cannot have.
        for part in [&credential.key_id].into_iter().chain(&credential.token) {
            sensitive(part)?;
        }
        let body = body.to_string();
        let mut signed = http::Request::post(endpoint.url.as_str())
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("{}.{operation}", service.target))
            .body(HttpRequestBody::from(body.clone()))
            .map_err(|error| Error::missing(error.to_string()))?;
        AwsAuthorizer::new(&credential, service.name, region)
            .try_authorize(&mut signed, None)
            .map_err(|error| Error::missing(error.to_string()))?;
        let mut headers = signed.headers().clone();
        headers.values_mut().for_each(|value| value.set_sensitive(true));
        send(endpoint.request(Method::POST, "").headers(headers).body(body)).await
    }

    fn endpoint(&self, context: &Context, service: &Service<'_>, region: &str) -> Result<Endpoint, Error> {
        // Not `AWS_ENDPOINT_URL`, which names the store for backups if that is not of AWS.
        let url = service.configured_url.or_else(|| context.variable(service.variable));
        let url = url
            .map_or_else(|| format!("https://{}.{region}.{}", service.name, domain(region)), str::to_owned);
        self.endpoints.get("AWS", url)
    }
}

/// The domain of the partition of AWS that a region belongs to.
pub(super) fn domain(region: &str) -> &'static str {
    let partitions = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("us-isof-", "csp.hci.ic.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
    ];
    partitions
        .into_iter()
        .find(|(prefix, _)| region.starts_with(prefix))
        .map_or("amazonaws.com", |(_, domain)| domain)
}

/// The region in an ARN, or else that of the process.
fn region<'a>(context: &'a Context, id: &'a str) -> Result<&'a str, Error> {
    let region = id.strip_prefix("arn:").and_then(|rest| rest.split(':').nth(2));
    let region = region.or(context.options.aws_region.as_deref());
    let region =
        region.or_else(|| context.variable("AWS_REGION")).or_else(|| context.variable("AWS_DEFAULT_REGION"));
    let region =
        region.ok_or_else(|| Error::missing("use an ARN, or set secrets.aws.region or AWS_REGION"))?;
    // It becomes part of a host name.
    if region.is_empty() || !region.chars().all(|char| char.is_ascii_alphanumeric() || char == '-') {
        return Err(Error::missing(format!("expected a region such as eu-west-1, found {region:?}")));
    }
    Ok(region)
}
