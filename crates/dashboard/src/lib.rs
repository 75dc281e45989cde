//! The dashboard: pages served by this node that use the public API. Nothing is loaded from elsewhere, and
//! nothing else is called but the issuer at which users sign in.

use api::ApiError;
use axum::{
    http::{HeaderName, header},
    response::{IntoResponse as _, Response},
};

/// Only what this node serves may be loaded, run or called, and no other page may embed the dashboard.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'";
const POLICY_HEADER: HeaderName = HeaderName::from_static("content-security-policy");
const SETTINGS: &str = "settings.js";

const FILES: [(&str, &str, &str); 18] = [
    ("style.css", "text/css; charset=utf-8", include_str!("../ui/style.css")),
    ("app.js", "text/javascript; charset=utf-8", include_str!("../ui/app.js")),
    ("api.js", "text/javascript; charset=utf-8", include_str!("../ui/api.js")),
    ("approvals.js", "text/javascript; charset=utf-8", include_str!("../ui/approvals.js")),
    ("json.js", "text/javascript; charset=utf-8", include_str!("../ui/json.js")),
    ("dom.js", "text/javascript; charset=utf-8", include_str!("../ui/dom.js")),
    ("pages.js", "text/javascript; charset=utf-8", include_str!("../ui/pages.js")),
    ("memory.js", "text/javascript; charset=utf-8", include_str!("../ui/memory.js")),
    ("regions.js", "text/javascript; charset=utf-8", include_str!("../ui/regions.js")),
    ("session.js", "text/javascript; charset=utf-8", include_str!("../ui/session.js")),
    ("calls.js", "text/javascript; charset=utf-8", include_str!("../ui/calls.js")),
    ("cards.js", "text/javascript; charset=utf-8", include_str!("../ui/cards.js")),
    ("pauses.js", "text/javascript; charset=utf-8", include_str!("../ui/pauses.js")),
    ("reader.js", "text/javascript; charset=utf-8", include_str!("../ui/reader.js")),
    (SETTINGS, "text/javascript; charset=utf-8", include_str!("../ui/settings.js")),
    ("sign-in.js", "text/javascript; charset=utf-8", include_str!("../ui/sign-in.js")),
    ("stream.js", "text/javascript; charset=utf-8", include_str!("../ui/stream.js")),
    ("values.js", "text/javascript; charset=utf-8", include_str!("../ui/values.js")),
];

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
    /// A dashboard that signs users in. `settings` is the JSON that `ui/sign-in.js` reads, and `origins` are those of
    /// the issuer, which the page may call.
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

    /// Serves a script or the style sheet.
    ///
    /// # Errors
    ///
    /// There is no such file.
    pub fn file(&self, name: &str) -> Result<Response, ApiError> {
        let Some(&(_, kind, content)) = FILES.iter().find(|(known, _, _)| *known == name) else {
            return Err(ApiError::not_found(format!("file {name:?} of the dashboard")));
        };
        Ok(match &self.settings {
            Some(settings) if name == SETTINGS => (self.headers(kind), settings.clone()).into_response(),
            _ => (self.headers(kind), content).into_response(),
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
