//! Certificates and secrets: those in use, and those that the node would find at its next start.

use std::{fs, os::unix::fs::PermissionsExt as _};

use api::doctor::Finding;
use providers::Secret;
use tls::{Expiry, Options, Tls};

use crate::Config;

const DAY_SECONDS: i64 = 86_400;
/// As for the alert `certificate expires`.
const RENEWAL_DAYS: i64 = 30;

pub(super) fn check_certificates(config: &Config, in_use: Option<&Tls>, now_seconds: i64) -> Vec<Finding> {
    let node = config.tls.as_ref().map(|tls| (tls.files(), tls.options()));
    let partner =
        config.partner.as_ref().and_then(|partner| Some((partner.quic_files()?, Options::default())));
    let mut findings = Vec::new();
    for (table, files, in_use) in [("tls", node, in_use), ("partner", partner, None)] {
        let Some((files, options)) = files else { continue };
        for key in [&files.key].into_iter().chain(options.for_clients.as_ref().map(|(_, key)| key)) {
            if fs::metadata(key).is_ok_and(|key| key.permissions().mode() & 0o004 != 0) {
                let key = key.display();
                let (detail, remedy) =
                    (format!("other users may read {key}"), format!("run `chmod o-rwx {key}`"));
                findings.push(Finding::warning("private key", detail, remedy).about(table));
            }
        }
        let loaded = Tls::load_with(files, options);
        let remedy = "install a matching certificate and key; the node cannot start with these files";
        let finding = match &loaded {
            Ok(_) => Finding::ok("certificate files", "valid"),
            Err(error) => Finding::failed("certificate files", error.to_string(), remedy),
        };
        findings.push(finding.about(table));
        if let Some(material) = in_use.or_else(|| loaded.as_ref().ok()).map(Tls::current) {
            for expiry in material.expiries() {
                findings.push(check_expiry(expiry, now_seconds).about(&format!("{table}.{}", expiry.name)));
            }
        }
    }
    findings
}

fn check_expiry(expiry: &Expiry, now_seconds: i64) -> Finding {
    let seconds_left = expiry.at.saturating_sub(now_seconds);
    let days = seconds_left / DAY_SECONDS;
    let detail = format!("expires in {days} days");
    let remedy = "renew it by replacing the files; the node reloads them";
    if seconds_left <= 0 {
        Finding::failed("certificate", "has expired, so new connections fail", remedy)
    } else if days < RENEWAL_DAYS {
        Finding::warning("certificate", detail, remedy)
    } else {
        Finding::ok("certificate", detail)
    }
}

pub(super) fn check_secrets(variables: &[String]) -> Vec<Finding> {
    let check = |variable: &String| {
        let secret = Secret::from_env(variable);
        let remedy = if secret.is_stored() || secrets::is_reference(variable) {
            "check that the secret exists, and that this node can reach and read it".to_owned()
        } else {
            format!("set {variable} in the node's environment, or {variable}_FILE to a file that it can read")
        };
        let finding = match (secret.read(), secret.check()) {
            (Err(error), _) => Finding::failed("secret", error, remedy),
            (Ok(value), _) if value.is_empty() => Finding::warning("secret", "is empty", remedy),
            (Ok(_), Err(error)) => Finding::warning(
                "secret",
                error.message,
                "correct that; until then its last value stays in use",
            ),
            (Ok(_), Ok(())) => Finding::ok("secret", "can be read"),
        };
        finding.about(variable)
    };
    variables.iter().map(check).collect()
}
