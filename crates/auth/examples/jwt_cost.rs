//! Measures what it costs a node to authenticate a request: `make bench NAME=jwt`.
//! Fails if a known JWT misses its target.

#![allow(clippy::print_stdout, reason = "the figures are its output")]

use std::{collections::BTreeMap, hint::black_box, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use auth::{
    Certificates, ClaimRules, Directory, IssuerOptions, KeySource, Options, Presented, SignatureAlgorithm,
    Tenancy, Tokens,
};
use ids::Timestamp;
use serde_json::json;
use testkit::Signer;
use tokio::time::Instant;

const TARGET: Duration = Duration::from_micros(5);
const ISSUER: &str = "https://id.example/";
const TOKENS: u32 = 2_000;
const ROUNDS: usize = 101;

fn clock() -> Timestamp {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    Timestamp(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
}

fn accepting(algorithm: &str, keys: KeySource) -> anyhow::Result<Tokens> {
    let issuer = IssuerOptions {
        name: "corp".to_owned(),
        issuer: ISSUER.to_owned(),
        keys,
        algorithms: vec![SignatureAlgorithm::from_name(algorithm).context("unknown algorithm")?],
        rules: ClaimRules {
            audience: "orchestra".to_owned(),
            other_audiences: Vec::new(),
            clients: Vec::new(),
            leeway: Duration::from_secs(30),
            lifetime_max: Duration::from_secs(3_600),
            tenancy: Tenancy::Fixed("shop".to_owned()),
            subject_claim: "sub".to_owned(),
            roles_claim: "roles".to_owned(),
            roles: BTreeMap::new(),
        },
    };
    let options = Options {
        directory: Directory::default(),
        tokens: BTreeMap::new(),
        issuers: vec![issuer],
        certificates: Certificates::default(),
        failures_per_minute: 60,
        clock,
    };
    Tokens::new(options).map_err(anyhow::Error::msg)
}

/// The mean time for each of these `Authorization` headers.
async fn round(tokens: &Tokens, headers: &[String]) -> anyhow::Result<Duration> {
    let began = Instant::now();
    for header in headers {
        let (authorization, address) = (Some(header.as_str()), [192, 0, 2, 1].into());
        let presented = Presented { authorization, certificate: None, address, is_limited: true };
        black_box(tokens.authenticate(presented).await.map_err(|failure| anyhow!("{failure:?}"))?);
    }
    Ok(began.elapsed() / TOKENS)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let temp = tempfile::tempdir()?;
    let (now, mut slowest) = (clock().as_millis() / 1_000, Duration::ZERO);
    println!("| algorithm | bytes | first use | known, median of {ROUNDS} rounds |\n|---|---|---|---|");
    for algorithm in ["EdDSA", "ES256", "RS256"] {
        let (key, file) = (Signer::new(algorithm, "key")?, temp.path().join(algorithm));
        std::fs::write(&file, json!({"keys": [key.jwk()]}).to_string())?;
        let tokens = accepting(algorithm, KeySource::File(file))?;
        let header = |number: u32| {
            // Issuers add names, addresses and ids of their own, and all of it is hashed.
            let claims = json!({
                "iss": ISSUER, "aud": "orchestra", "sub": format!("user-{number}"), "roles": ["developer"],
                "iat": now, "exp": now + 3_600, "profile": "x".repeat(300),
            });
            format!("Bearer {}", key.sign(&claims))
        };
        let headers: Vec<String> = (0..TOKENS).map(header).collect();
        let (first, mut rounds) = (round(&tokens, &headers).await?, Vec::new());
        for _ in 0..ROUNDS {
            rounds.push(round(&tokens, &headers).await?);
        }
        rounds.sort();
        let known = rounds[ROUNDS / 2];
        println!("| {algorithm} | {} | {first:.1?} | {known:.2?} |", headers[0].len());
        slowest = slowest.max(known);
    }
    ensure!(slowest <= TARGET, "a known JWT costs {slowest:?}, and the target is {TARGET:?}");
    Ok(())
}
