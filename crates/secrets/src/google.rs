//! The errors of Google's library for credentials, which quote what they cannot read of a file with a key.

use std::error::Error;

/// What the library says at each level of its causes.
const REFRAINS: [&str; 5] = [
    "Request to fetch the token failed. Subsequent calls with this credential will also fail.",
    "Fetching the token resulted in transient errors. Subsequent calls with this credential might succeed.",
    "and future attempts will not succeed",
    "but future attempts may succeed",
    "cannot create the authentication headers",
];

/// Such an error with its causes, on one line and without anything of the key.
#[must_use]
pub fn google_reason(error: &(dyn Error + 'static)) -> String {
    let mut said = String::new();
    for cause in std::iter::successors(Some(error), |&cause| cause.source()) {
        let text = REFRAINS.iter().fold(cause.to_string(), |text, refrain| text.replace(refrain, ""));
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if !said.contains(&text) {
            said = if said.is_empty() { text } else { format!("{said}: {text}") };
        }
    }
    if let Some(at) = said.find("private key") {
        return format!("{}private key; `private_key` must be as Google has written it", &said[..at]);
    }
    // Serde quotes a string that stands where an object should.
    match said.find("string \"") {
        Some(at) => format!("{}a text; the file must be as Google has written it", &said[..at]),
        None => said,
    }
}

#[cfg(test)]
mod tests {
    use google_cloud_auth::credentials::service_account::Builder;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn nothing_of_a_damaged_key_is_quoted() {
        let escaped = r"-----BEGIN PRIVATE KEY-----\nCANARY\n-----END PRIVATE KEY-----\n";
        let file = json!({"type": "service_account", "client_email": "a@b.example", "private_key_id": "1",
            "project_id": "p", "private_key": escaped});
        let credentials = Builder::new(file.clone()).build().unwrap();
        let unusable = google_reason(&credentials.headers(http::Extensions::new()).await.unwrap_err());
        let encoded_twice = google_reason(&Builder::new(file.to_string().into()).build().unwrap_err());
        for reason in [unusable, encoded_twice] {
            assert!(reason.ends_with("as Google has written it"), "{reason}");
            assert!(!reason.contains("CANARY") && !reason.contains("45, 45"), "{reason}");
        }
    }
}
