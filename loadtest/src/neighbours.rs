//! Benchmark of a tenant beside one that asks for far more than its quota.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use anyhow::ensure;
use reqwest::StatusCode;
use serde_json::{Value, json};
use testkit::{NodeProcess, SendAdmitted as _, free_address};

use crate::{cluster::CONFIG, drive};

const WORKFLOW: &str =
    "name: three\nsteps:\n  - {id: a, value: input}\n  - {id: b, value: input}\n  - {id: c, value: input}\n";
/// Sessions per second of the tenant that is measured.
const QUIET_PER_SECOND: u32 = 200;
/// The quota of the other one, in starts per second, and how many times as much it asks for.
const QUOTA_PER_SECOND: u32 = 50;
const EXCESS: u32 = 20;
/// A quota allows one minute's worth at once, which lasts for 60 / 19 seconds.
const BURST_SECONDS: u64 = 5;
const SECONDS: u32 = 10;

#[derive(Clone)]
struct Tenant {
    http: reqwest::Client,
    url: String,
    token: String,
}

impl Tenant {
    fn post(&self, path: &str) -> reqwest::RequestBuilder {
        self.http.post(format!("{}{path}", self.url)).bearer_auth(&self.token)
    }

    /// The p99 of its sessions from start to result, in milliseconds.
    async fn p99(&self, seconds: u32) -> anyhow::Result<f64> {
        let tenant = self.clone();
        let call = move |_: usize| {
            let request = tenant.post("/v1/sessions?wait_ms=10000").json(&json!({"workflow": "three"}));
            async move {
                let session: Value = request.send_admitted().await?.error_for_status()?.json().await?;
                ensure!(session["status"] == "completed", "a session did not complete: {session}");
                anyhow::Ok(())
            }
        };
        let (stats, ()) = drive::open(QUIET_PER_SECOND.into(), call, drive::idle(seconds.into())).await?;
        Ok(stats.percentile_ms(99.0))
    }
}

/// Returns the p99 of a tenant beside the other one as a multiple of its p99 alone, and the starts that the other one
/// got as a multiple of its quota.
pub(crate) async fn interference(directory: &Path) -> anyhow::Result<[f64; 2]> {
    let temp = tempfile::tempdir_in(directory)?;
    let names = ["quiet", "noisy"];
    let token = |name: &str| format!("token-of-the-tenant-{name}");
    let tables = names
        .map(|name| format!("[[tokens]]\ntenant = '{name}'\ntoken_env = 'TOKEN_{name}'\nadmin = true\n"));
    let env = names.map(|name| (format!("TOKEN_{name}"), token(name)));
    let config = format!("{CONFIG}{}", tables.concat());
    let node =
        NodeProcess::start_with_env(temp.path(), free_address()?, free_address()?, &config, &env).await?;
    let [quiet, noisy] =
        names.map(|name| Tenant { http: reqwest::Client::new(), url: node.url(), token: token(name) });
    for (tenant, name, per_second) in
        [(&quiet, names[0], 2 * QUIET_PER_SECOND), (&noisy, names[1], QUOTA_PER_SECOND)]
    {
        let apply = tenant.post("/v1/workflows").header("content-type", "application/yaml");
        apply.body(WORKFLOW).send().await?.error_for_status()?;
        let quotas = json!({"quotas": {"starts_per_minute": 60 * per_second}});
        tenant.post(&format!("/v1/tenants/{name}/quotas")).json(&quotas).send().await?.error_for_status()?;
    }
    quiet.p99(1).await?;
    let alone = quiet.p99(SECONDS).await?;

    let admitted = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&admitted);
    let flood = move |_: usize| {
        let (request, counter) =
            (noisy.post("/v1/sessions").json(&json!({"workflow": "three"})), Arc::clone(&counter));
        async move {
            let response = request.send().await?;
            let status = response.status();
            response.bytes().await?;
            ensure!(
                status.is_success() || status == StatusCode::TOO_MANY_REQUESTS,
                "a start returned {status}"
            );
            counter.fetch_add(status.is_success().into(), Ordering::Relaxed);
            anyhow::Ok(())
        }
    };
    let measure = async {
        drive::idle(BURST_SECONDS).await?;
        admitted.store(0, Ordering::Relaxed);
        let beside = quiet.p99(SECONDS).await?;
        anyhow::Ok([
            beside / alone,
            f64::from(admitted.load(Ordering::Relaxed)) / f64::from(QUOTA_PER_SECOND * SECONDS),
        ])
    };
    Ok(Box::pin(drive::open((EXCESS * QUOTA_PER_SECOND).into(), flood, measure)).await?.1)
}
