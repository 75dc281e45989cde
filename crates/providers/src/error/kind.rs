//! The kinds of errors, and how vendors name them.

use crate::{CallError, MALFORMED_OUTPUT, UNSUPPORTED_FILE};

/// How vendors without a code for it say that the prompt exceeds the context.
const CONTEXT_PHRASES: [&str; 8] = [
    "context length",
    "context size",
    "context window",
    "context limit",
    "prompt is too long",
    "input is too long",
    "input is too large",
    "maximum number of tokens",
];
/// How local servers say, with status 500, that they cannot read what the model wrote.
const UNREAD_PHRASES: [&str; 3] = ["parsing tool call", "parse tool call", "failed to parse input"];
/// How local servers say that the request is the cause of a status 500.
const REQUEST_PHRASES: [&str; 8] = [
    "schema",
    "grammar",
    "response_format",
    "max_tokens",
    "temperature",
    "too long",
    "too large",
    "role not supported",
];
/// How they say that a picture is.
const PICTURE_PHRASES: [&str; 5] =
    ["image input", "load image", "process image", "process inputs", "multimodal"];

/// Parts of the names with which vendors and gateways block a prompt or an answer.
const BLOCKS: [&str; 18] = [
    "contentfilter",
    "policy",
    "datainspection",
    "responsibleai",
    "moderation",
    "guardrail",
    "safety",
    "flagged",
    "jailbreak",
    "promptinjection",
    "modelarmor",
    "prohibited",
    "sensitive",
    "blocklist",
    "promptblocked",
    "blockedprompt",
    "contentblocked",
    "blockedcontent",
];
/// Parts of the names with which they refuse what a request contains.
const BAD_CONTENTS: [&str; 9] = [
    "invalidprompt",
    "invalidimage",
    "invalidbase64",
    "imagetoo",
    "imageparse",
    "imagefile",
    "imagemediatype",
    "downloadimage",
    "dataresidency",
];
/// Parts of names that only say that the request is at fault.
const REQUEST_FAULTS: [&str; 7] =
    ["invalid", "notfound", "unsupported", "badrequest", "validation", "toolarge", "toolong"];
/// Parts of names that only say that the vendor is at fault.
const VENDOR_FAULTS: [&str; 11] = [
    "overloaded",
    "servererror",
    "apierror",
    "internal",
    "unavailable",
    "timeout",
    "deadlineexceeded",
    "badgateway",
    "upstream",
    "connection",
    "aborted",
];

/// The kind of an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    RateLimited,
    Quota,
    Context,
    Withheld,
    Credentials,
    Unavailable,
    /// Another request is in progress, or this one came too early or went wrong by chance. A retry may succeed; the
    /// vendor is healthy.
    Conflict,
    Refused,
    Redirected,
    /// The vendor could not read what the model wrote.
    Malformed,
}

impl Kind {
    pub(super) fn error(self, message: String) -> CallError {
        let lower = message.to_lowercase();
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| lower.contains(phrase));
        match self {
            Self::Refused if says(&CONTEXT_PHRASES) => Self::Context.error(message),
            Self::Refused if says(&["credit balance"]) => Self::Quota.error(message),
            Self::Unavailable if says(&UNREAD_PHRASES) => Self::Malformed.error(message),
            Self::Unavailable if says(&PICTURE_PHRASES) => {
                CallError::transient(UNSUPPORTED_FILE, message, false)
            }
            Self::Unavailable if says(&CONTEXT_PHRASES) || says(&REQUEST_PHRASES) => {
                CallError::transient("unavailable", message, false)
            }
            Self::Malformed => CallError::transient(MALFORMED_OUTPUT, message, false),
            Self::RateLimited => CallError::transient("rate_limited", message, false),
            Self::Unavailable => CallError::transient("unavailable", message, true),
            Self::Conflict => CallError::transient("unavailable", message, false),
            Self::Quota => CallError::permanent("quota_exhausted", message),
            Self::Context => CallError::permanent("context_exceeded", message),
            Self::Withheld => CallError::permanent("answer_withheld", message),
            Self::Credentials => CallError::permanent("credentials", message),
            Self::Refused => CallError::permanent("refused", message),
            Self::Redirected => CallError::permanent("redirected", message),
        }
    }

    /// Classifies by a name that is more specific than the status.
    pub(super) fn exact(name: &str) -> Option<Self> {
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        if let Some(kind) = Self::numbered(name) {
            Some(kind)
        } else if has(&[
            "insufficientquota",
            "billing",
            "insufficientbalance",
            "insufficientcredit",
            "arrearage",
        ]) || has(&["exceededcurrentquota", "budgetexceeded", "accountoverdue"])
        {
            Some(Self::Quota)
        } else if has(&["ratelimit", "throttl", "toomanyrequests", "resourceexhausted", "ratequota"])
            || has(&["servicequotaexceeded"])
        {
            Some(Self::RateLimited)
        } else if has(&["contextlength", "contextwindow", "stringabovemax", "requesttoolarge"])
            || has(&["contextsize", "prompttoolong", "inputtoolong"])
        {
            Some(Self::Context)
        } else if has(&["toolusefailed", "jsonvalidatefailed", "outputparsefailed"]) {
            Some(Self::Malformed)
        } else if has(&["modelerrorexception", "modelstreamerrorexception"]) {
            Some(Self::Conflict)
        } else if has(&["authentication", "permission", "apikey", "unauthenticated", "unauthorized"]) {
            Some(Self::Credentials)
        } else if has(&VENDOR_FAULTS) {
            // The service that checks the content may be down itself.
            None
        } else if has(&BLOCKS) {
            Some(Self::Withheld)
        } else if has(&BAD_CONTENTS) {
            Some(Self::Refused)
        } else {
            None
        }
    }

    /// Classifies by the numbers of Z.ai, and by those that MiniMax sends as `status_code`.
    fn numbered(name: &str) -> Option<Self> {
        Some(match name {
            "1113" | "status1008" => Self::Quota,
            "1261" => Self::Context,
            "1301" | "status1026" | "status1027" => Self::Withheld,
            "1302" | "status1002" => Self::RateLimited,
            "status1004" => Self::Credentials,
            "status2013" => Self::Refused,
            _ => return None,
        })
    }

    /// Classifies by a name that only says which side is at fault.
    pub(super) fn general(name: &str) -> Option<Self> {
        let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
        if has(&VENDOR_FAULTS) {
            Some(Self::Unavailable)
        } else if has(&REQUEST_FAULTS) {
            Some(Self::Refused)
        } else if has(&["blocked", "violation"]) {
            Some(Self::Withheld)
        } else {
            None
        }
    }

    pub(super) fn of_status(status: u16) -> Option<Self> {
        Some(match status {
            300..=399 => Self::Redirected,
            401 | 403 | 407 => Self::Credentials,
            402 => Self::Quota,
            404 | 405 | 410 | 501 | 505 => Self::Refused,
            409 | 425 | 499 => Self::Conflict,
            413 => Self::Context,
            429 => Self::RateLimited,
            408 | 500..=599 => Self::Unavailable,
            _ => return None,
        })
    }
}
