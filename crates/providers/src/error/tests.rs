//! How the errors of vendors are classified.

use serde_json::json;

use super::*;

fn of(status: u16, headers: &[(&'static str, &'static str)], body: &str) -> CallError {
    let headers = headers.iter().map(|(name, value)| {
        let name = reqwest::header::HeaderName::from_static(name);
        (name, reqwest::header::HeaderValue::from_static(value))
    });
    from_response(StatusCode::from_u16(status).unwrap(), &headers.collect(), body)
}

#[test]
fn errors_are_classified_in_every_known_format() {
    use FailureClass::{Permanent, Transient};
    for (status, body, code, class, unhealthy) in [
        (500, "", "unavailable", Transient, true),
        (
            529,
            r#"{"type":"error","error":{"type":"overloaded_error","message":"m"}}"#,
            "unavailable",
            Transient,
            true,
        ),
        (502, "<html><head><title>502 Bad Gateway</title></head></html>", "unavailable", Transient, true),
        (
            500,
            r#"{"error":{"message":"m","type":null,"param":null,"code":"500"}}"#,
            "unavailable",
            Transient,
            true,
        ),
        (409, r#"{"error":{"message":"m"}}"#, "unavailable", Transient, false),
        (429, r#"{"error":"slow down"}"#, "rate_limited", Transient, false),
        (429, r#"{"error":{"code":"insufficient_quota"}}"#, "quota_exhausted", Permanent, false),
        (400, r#"[{"error":{"code":400,"status":"RESOURCE_EXHAUSTED"}}]"#, "rate_limited", Transient, false),
        (
            400,
            r#"{"error":{"type":"invalid_request_error","code":"context_length_exceeded"}}"#,
            "context_exceeded",
            Permanent,
            false,
        ),
        (400, r#"{"error":{"type":"invalid_request_error","code":null}}"#, "refused", Permanent, false),
        (400, r#"{"error":{"type":"server_error"}}"#, "unavailable", Transient, true),
        (422, r#"{"detail":[{"msg":"field required"}]}"#, "refused", Permanent, false),
        (401, r#"{"error":{"code":"invalid_api_key"}}"#, "credentials", Permanent, false),
        (403, "no", "credentials", Permanent, false),
        (404, r#"{"error":"model 'x' not found"}"#, "refused", Permanent, false),
        (308, "", "redirected", Permanent, false),
    ] {
        let error = of(status, &[], body);
        assert_eq!((error.code, error.class, error.unhealthy), (code, class, unhealthy), "{status} {body}");
    }
    assert!(of(502, &[], "<title>502 Bad Gateway</title>").message.ends_with("502 Bad Gateway"));
    assert!(of(400, &[], r#"{"error":{"message":"why"}}"#).message.contains("why"));
}

#[test]
fn the_page_of_a_firewall_is_no_refusal_of_the_key() {
    let error = of(403, &[], "<!DOCTYPE html><html><title>Attention Required!</title></html>");
    assert_eq!((error.code, error.class, error.unhealthy), ("refused", FailureClass::Permanent, false));
    assert!(error.message.contains("firewall") && error.message.ends_with("Attention Required!"), "{error}");
    assert_eq!(of(403, &[], r#"{"error": {"message": "no access to <html>"}}"#).code, "credentials");
}

#[test]
fn vendors_own_codes_are_known() {
    for (status, error, code) in [
        (400, json!({"code": 400, "type": "exceed_context_size_error"}), "context_exceeded"),
        (429, json!({"code": "1113", "type": "rate_limit_error"}), "quota_exhausted"),
        (429, json!({"code": 1113}), "quota_exhausted"),
        (400, json!({"code": "1261"}), "context_exceeded"),
        (429, json!({"type": "exceeded_current_quota_error"}), "quota_exhausted"),
        (
            400,
            json!({"status": "INVALID_ARGUMENT", "details": [{"reason": "API_KEY_INVALID"}]}),
            "credentials",
        ),
        (
            400,
            json!({"code": 400, "metadata": {"error_type": "context_length_exceeded"}}),
            "context_exceeded",
        ),
        (400, json!("the input length exceeds the context length"), "context_exceeded"),
        (400, json!({"type": "invalid_request_error", "message": "prompt is too long"}), "context_exceeded"),
    ] {
        let found = of(status, &[], &json!({"error": error}).to_string());
        assert_eq!((found.code, found.class), (code, FailureClass::Permanent), "{error}");
    }
    let unread = of(400, &[], r#"{"error": {"code": "tool_use_failed", "failed_generation": "<f>"}}"#);
    assert_eq!((unread.code, unread.details.unwrap().answer), ("malformed_output", Some("<f>".into())));
}

#[test]
fn a_status_500_that_the_request_caused_is_no_fault_of_the_vendor() {
    for message in
        ["invalid JSON schema in format", "input is too large to process", "error parsing tool call"]
    {
        let error = of(500, &[], &json!({"error": message}).to_string());
        assert_eq!((error.class, error.unhealthy), (FailureClass::Transient, false), "{message}");
    }
}

#[test]
fn a_block_is_known_by_its_name_in_a_stream_and_under_any_status() {
    for (error, code) in [
        (json!({"code": "bio_policy"}), "answer_withheld"),
        (json!({"code": "misalignment_policy_violation"}), "answer_withheld"),
        (json!({"type": "guardrail_intervened"}), "answer_withheld"),
        (json!({"innererror": {"code": "ResponsibleAIPolicyViolation"}}), "answer_withheld"),
        (json!({"code": 403, "metadata": {"flagged_input": "..."}}), "answer_withheld"),
        (json!({"code": "image_too_small", "type": "server_error"}), "refused"),
        (json!({"code": "failed_to_download_image"}), "refused"),
        (json!({"code": "data_residency_mismatch"}), "refused"),
    ] {
        let body = json!({"error": error}).to_string();
        let in_stream = reported(&error).unwrap().during_answer();
        for found in [in_stream, of(400, &[], &body), of(403, &[], &body), of(500, &[], &body)] {
            assert_eq!((found.code, found.class), (code, FailureClass::Permanent), "{error}");
            assert!(blames_content(found.code) && !found.unhealthy, "{error}");
        }
    }
    assert!(of(503, &[], r#"{"error": {"code": "moderation_unavailable"}}"#).unhealthy);
    assert_eq!(of(429, &[], r#"{"error": {"code": "fair_use_policy"}}"#).code, "rate_limited");
}

#[test]
fn errors_of_the_clouds_are_known() {
    let failed = of(424, &[("x-amzn-errortype", "ModelErrorException:http://a/")], r#"{"Message": "why"}"#);
    assert_eq!((failed.class, failed.unhealthy), (FailureClass::Transient, false));
    assert!(failed.message.ends_with(": why"), "{failed}");
    assert_eq!(of(400, &[], r#"{"__type": "a.b#ThrottlingException"}"#).code, "rate_limited");
    let quota = [("x-amzn-errortype", "ServiceQuotaExceededException")];
    assert_eq!(of(400, &quota, r#"{"message": "why"}"#).code, "rate_limited");
    assert_eq!(of(499, &[], r#"{"error": {"status": "CANCELLED"}}"#).class, FailureClass::Transient);
}

#[test]
fn x_should_retry_header_overrides_the_status() {
    assert_eq!(of(500, &[("x-should-retry", "false")], "").class, FailureClass::Permanent);
    assert_eq!(of(400, &[("x-should-retry", "true")], "").class, FailureClass::Transient);
}

#[test]
fn retry_delay_is_read_from_headers_and_body() {
    let date = ("date", "Thu, 17 Dec 2026 10:00:00 GMT");
    for (headers, expected) in [
        (vec![("retry-after", "7")], Some(7_000)),
        (vec![("retry-after", "0.5")], Some(500)),
        (vec![("retry-after-ms", "250"), ("retry-after", "1")], Some(250)),
        (vec![date, ("retry-after", "Thu, 17 Dec 2026 10:00:09 GMT")], Some(9_000)),
        (vec![date, ("retry-after", "Thu, 17 Dec 2026 09:00:00 GMT")], Some(0)),
        (vec![("llm_provider-retry-after", "3")], Some(3_000)),
        (vec![("retry-after", "soon")], None),
    ] {
        let expected = expected.map(Duration::from_millis);
        assert_eq!(of(429, &headers, "").retry_after, expected, "{headers:?}");
    }
    let body = json!({"error": {"code": 429, "details": [{"@type": "x"}, {"retryDelay": "34.5s"}]}});
    assert_eq!(of(429, &[], &body.to_string()).retry_after, Some(Duration::from_millis(34_500)));
}

#[test]
fn errors_during_an_answer_are_transient_by_default() {
    let class = |error: Value| reported(&error).map(|found| found.during_answer().code);
    assert_eq!(class(json!({"code": "server_error", "message": "gone"})), Some("unavailable"));
    assert_eq!(class(json!({"code": 502, "message": "gone"})), Some("unavailable"));
    assert_eq!(class(json!({"code": 429, "message": "slow"})), Some("rate_limited"));
    assert_eq!(class(json!({"code": "429"})), Some("rate_limited"));
    assert_eq!(class(json!("something broke")), Some("unavailable"));
    assert_eq!(class(json!({"code": 400, "message": "bad"})), Some("refused"));
    assert_eq!(class(json!({"type": "invalid_request_error"})), Some("refused"));
    for none in [json!(null), json!(false), json!(""), json!({})] {
        assert_eq!(class(none.clone()), None, "{none}");
    }
    for body in [
        json!({"choices": []}),
        json!({"error": null, "choices": []}),
        json!({"base_resp": {"status_code": 0}}),
    ] {
        assert_eq!(in_body(&body), None, "{body}");
    }
    assert!(in_body(&json!({"base_resp": {"status_code": 1004, "status_msg": "no"}})).is_some());
}

#[test]
fn a_quick_look_misses_no_error() {
    for body in [
        r#"{"error": "no"}"#,
        r#"[{"errors": ["no"]}]"#,
        r#"{"type": "error"}"#,
        r#"{"object": "\u0065rror"}"#,
        r#"{"base_resp": {"status_code": 1}}"#,
        r#"{"detail" : "no"}"#,
        r#"{"code": 1, "message": "no"}"#,
    ] {
        assert!(in_body(&body.parse().unwrap()).is_some() && may_be_in(body), "{body}");
    }
    assert!(!may_be_in(r#"{"choices": [{"delta": {"content": "\"A\"\n", "reasoning_details": []}}]}"#));
}
