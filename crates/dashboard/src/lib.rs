//! The dashboard: pages served by this node that use the public API. Nothing is loaded from elsewhere, and
//! nothing else is called but the issuer at which users sign in.
//!
//! `ui/dist` is the committed bundle of `ui/src`, which is TypeScript and Preact with types that are generated from
//! `openapi.json`. `ui-test` drives it in a browser.

use std::{io::Read as _, sync::LazyLock};

use api::ApiError;
use axum::{
    http::{HeaderMap, HeaderName, header},
    response::{IntoResponse as _, Response},
};
use flate2::{Compression, read::GzEncoder};

/// Only what this node serves may be loaded, run or called, and no other page may embed the dashboard.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'";
const POLICY_HEADER: HeaderName = HeaderName::from_static("content-security-policy");
const SETTINGS: &str = "settings.js";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// `make generate` writes `ui/dist` from `ui/src`.
const FILES: [(&str, &str, &str); 8] = [
    ("style.css", "text/css; charset=utf-8", include_str!("../ui/dist/style.css")),
    ("app.js", SCRIPT, include_str!("../ui/dist/app.js")),
    ("reader.js", SCRIPT, include_str!("../ui/dist/reader.js")),
    ("dagre.js", SCRIPT, include_str!("../ui/dist/dagre.js")),
    ("diff.js", SCRIPT, include_str!("../ui/dist/diff.js")),
    ("preact.js", SCRIPT, include_str!("../ui/dist/preact.js")),
    ("uplot.js", SCRIPT, include_str!("../ui/dist/uplot.js")),
    (SETTINGS, SCRIPT, include_str!("../ui/settings.js")),
];

/// The content of [`FILES`] in gzip, which is a third of their size.
static COMPRESSED: LazyLock<[Vec<u8>; FILES.len()]> = LazyLock::new(|| {
    FILES.map(|(_, _, content)| {
        let mut compressed = Vec::new();
        let read = GzEncoder::new(content.as_bytes(), Compression::default()).read_to_end(&mut compressed);
        read.expect("reading from memory cannot fail");
        compressed
    })
});

/// The files of the dashboard, as a node serves them.
#[derive(Debug, Clone)]
pub struct Dashboard {
    policy: String,
    /// What replaces `ui/settings.js`, if users sign in at an issuer.
    settings: Option<String>,
}

impl Default for Dashboard {
    fn default() -> Self {
        Self { policy: POLICY.to_owned(), settings: None }
    }
}

impl Dashboard {
    /// A dashboard that signs users in. `settings` is the JSON that `ui/settings.d.ts` describes, and `origins` are
    /// those of the issuer, which the page may call.
    #[must_use]
    pub fn with_sign_in(settings: &str, origins: &[String]) -> Self {
        Self {
            policy: format!("{POLICY}; connect-src 'self' {}", origins.join(" ")),
            settings: Some(format!("export const signInSettings = {settings};\n")),
        }
    }

    /// Serves the page.
    pub fn page(&self) -> Response {
        (self.headers("text/html; charset=utf-8"), include_str!("../ui/index.html")).into_response()
    }

    /// Serves a script or the style sheet, compressed if the request allows it.
    ///
    /// # Errors
    ///
    /// There is no such file.
    pub fn file(&self, name: &str, request: &HeaderMap) -> Result<Response, ApiError> {
        let Some(index) = FILES.iter().position(|(known, _, _)| *known == name) else {
            return Err(ApiError::not_found(format!("file {name:?} of the dashboard")));
        };
        let (_, kind, content) = FILES[index];
        let headers = self.headers(kind);
        let vary = [(header::VARY, "accept-encoding")];
        Ok(match &self.settings {
            Some(settings) if name == SETTINGS => (headers, settings.clone()).into_response(),
            _ if takes_gzip(request) => {
                let coding = [(header::CONTENT_ENCODING, "gzip")];
                (headers, vary, coding, COMPRESSED[index].as_slice()).into_response()
            }
            _ => (headers, vary, content).into_response(),
        })
    }

    fn headers<'a>(&'a self, kind: &'a str) -> [(HeaderName, &'a str); 3] {
        [
            (header::CONTENT_TYPE, kind),
            (header::CACHE_CONTROL, "no-cache"),
            (POLICY_HEADER, self.policy.as_str()),
        ]
    }
}

/// Browsers give it no weight. A client that does may mean to refuse it, and can read the plain text in any case.
fn takes_gzip(request: &HeaderMap) -> bool {
    let codings = request.get(header::ACCEPT_ENCODING).and_then(|codings| codings.to_str().ok());
    codings.is_some_and(|codings| codings.split(',').any(|coding| coding.trim() == "gzip"))
}
