//! The dashboard: pages served by this node that use the public API. Nothing is loaded from elsewhere.

use api::ApiError;
use axum::{
    extract::Path,
    http::{HeaderName, header},
    response::{IntoResponse as _, Response},
};

/// Only what this node serves may be loaded, run or called, and no other page may embed the dashboard.
const POLICY: &str = "default-src 'self'; img-src 'self' data:; \
                      frame-ancestors 'none'; base-uri 'none'; form-action 'self'";
const POLICY_HEADER: HeaderName = HeaderName::from_static("content-security-policy");

const FILES: [(&str, &str, &str); 16] = [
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
    ("stream.js", "text/javascript; charset=utf-8", include_str!("../ui/stream.js")),
    ("values.js", "text/javascript; charset=utf-8", include_str!("../ui/values.js")),
];

fn served(kind: &'static str, content: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (POLICY_HEADER, POLICY),
    ];
    (headers, content).into_response()
}

/// Serves the page.
pub async fn page() -> Response {
    served("text/html; charset=utf-8", include_str!("../ui/index.html"))
}

/// Serves a script or the style sheet.
///
/// # Errors
///
/// There is no such file.
pub async fn file(Path(name): Path<String>) -> Result<Response, ApiError> {
    let found = FILES.iter().find(|(known, _, _)| *known == name);
    found
        .map(|(_, kind, content)| served(kind, content))
        .ok_or_else(|| ApiError::not_found(format!("file {name:?} of the dashboard")))
}
