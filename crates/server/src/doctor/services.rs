//! The services that a node calls: model providers, and the receivers of alerts, logs and traces.

use api::doctor::Finding;
use engine::TenantCalls;
use futures_util::future::join_all;
use gateway::Gateway;
use providers::{BreakerState, Caller, Link, Router};
use telemetry::doctor::{CHECK_TIMEOUT, PROBE_TIMEOUT, Probe, reach};
use tokio::{net::TcpStream, time::timeout};

use crate::{Config, config::Provider};

/// The role under which the ledger counts the calls of a probe.
const PROBE_ROLE: &str = "probe";

pub(super) async fn check(config: &Config, gateway: &Gateway, probe: Probe<'_>) -> Vec<Finding> {
    let router = &*gateway.exporter.providers;
    let (mut providers, mut clouds, mut probes) = (Vec::new(), Vec::new(), Vec::new());
    for (name, provider) in &config.providers {
        providers.push(check_provider(router, name, provider));
        clouds.push(check_cloud(router, name, provider));
        if probe != Probe::None {
            probes.push(probe_provider(config, gateway, name, probe));
        }
    }
    // The check of secrets reports a variable that cannot be read.
    let (alerts, redactor) = (&config.alerts, router.redactor());
    let webhook = alerts.webhook.as_ref().and_then(|webhook| webhook.receiver().url(redactor).ok());
    let heartbeat = alerts.heartbeat.as_ref().and_then(|heartbeat| heartbeat.receiver().url(redactor).ok());
    let (webhook, heartbeat) = (webhook.as_deref(), heartbeat.as_deref());
    let (providers, clouds, probes, webhook, heartbeat, logs, traces) = tokio::join!(
        join_all(providers),
        join_all(clouds),
        join_all(probes),
        check_receiver("webhook", "alerts.webhook.url", webhook),
        check_receiver("heartbeat", "alerts.heartbeat.url", heartbeat),
        check_receiver("log collector", "log.url", config.log.url.as_deref()),
        check_trace_collector(config),
    );
    providers
        .into_iter()
        .chain(clouds.into_iter().flatten())
        .chain(probes)
        .chain([webhook, heartbeat, logs, traces].into_iter().flatten())
        .collect()
}

/// Opens a TCP connection to `host:port`, and closes it again.
pub(super) async fn connect(address: &str) -> Result<(), String> {
    match timeout(CHECK_TIMEOUT, TcpStream::connect(address)).await {
        Ok(connected) => connected.map(drop).map_err(|error| format!("{address}: {error}")),
        Err(_) => Err(format!("{address}: no connection within {CHECK_TIMEOUT:?}")),
    }
}

fn remedy(setting: &str) -> String {
    format!("start the service, or check {setting}, the firewall and the node's proxy variables")
}

async fn check_provider(router: &Router, name: &str, provider: &Provider) -> Finding {
    let reached = reach(&provider.url()).await;
    let circuit = router.status().into_iter().find(|status| status.name == name).map(|status| status.breaker);
    let finding = match (reached, circuit) {
        (Err(error), _) => Finding::failed("provider", error, remedy(&format!("providers.{name}.base_url"))),
        (Ok(detail), Some(circuit)) if circuit != BreakerState::Closed => Finding::warning(
            "provider",
            format!("{detail}, but calls have failed: its circuit is {}", circuit.name()),
            "run `orchestra doctor --probe` for the vendor's error",
        ),
        (Ok(detail), _) => Finding::ok("provider", detail + &crate::vendors::describe_prices(router, name)),
    };
    finding.about(name)
}

/// Gets the credentials of a provider that is in a cloud and has no key. That costs nothing.
async fn check_cloud(router: &Router, name: &str, provider: &Provider) -> Option<Finding> {
    const CHECK: &str = "cloud credentials";
    let (cloud, url) = (provider.cloud().filter(|_| provider.api_key_env.is_none())?, provider.url());
    let signing_in = cloud.sign_in(provider.wire.into(), &url, router.redactor());
    let finding = match timeout(CHECK_TIMEOUT, signing_in).await {
        Ok(Ok(())) => Finding::ok(CHECK, "the node has them"),
        Ok(Err(error)) => Finding::failed(
            CHECK,
            error.message,
            format!("give the node an identity in the cloud, or set providers.{name}.api_key_env"),
        ),
        Err(_) => Finding::warning(
            CHECK,
            format!("none within {CHECK_TIMEOUT:?}"),
            "run `orchestra doctor --probe`, which waits longer and says what was tried",
        ),
    };
    Some(finding.about(name))
}

/// Calls the first model that a role or agent memory has at a provider.
async fn probe_provider(config: &Config, gateway: &Gateway, name: &str, probe: Probe<'_>) -> Finding {
    const CHECK: &str = "model of provider";
    let link = |text: &String| {
        let (provider, model) = text.split_once('/').filter(|(provider, _)| *provider == name)?;
        Some(Link { provider: provider.to_owned(), model: model.to_owned() })
    };
    let chat = config.roles.values().flatten().find_map(link);
    let embedding = config.memory.embed.as_ref().and_then(link);
    let is_chat = chat.is_some();
    let Some(link) = chat.or(embedding) else {
        return Finding::skipped(CHECK, "no role uses it").about(name);
    };
    let calls = match probe {
        Probe::For(tenant) => Some(TenantCalls::new(gateway.cluster.recorder(), tenant, PROBE_ROLE)),
        Probe::None | Probe::Uncounted => None,
    };
    let caller = Caller { supervisor: calls.as_ref().map(|calls| calls as _), ..Caller::default() };
    let probing = gateway.exporter.providers.probe(&link, is_chat, caller);
    let (result, model) = (timeout(PROBE_TIMEOUT, probing).await, &link.model);
    let finding = match result {
        Ok(Ok(())) => Finding::ok(CHECK, format!("{model} answers")),
        Ok(Err(error)) if error.code == "rate_limited" => Finding::warning(
            CHECK,
            format!("{model}: {error}"),
            "lower the provider's concurrency, or raise its quota",
        ),
        Ok(Err(error)) => Finding::failed(
            CHECK,
            format!("{model}: {error}"),
            "check the key, the model's name and the vendor's status",
        ),
        Err(_) => Finding::warning(
            CHECK,
            format!("{model} has not answered within {PROBE_TIMEOUT:?}"),
            "try again: a model may have to be loaded first",
        ),
    };
    finding.about(name)
}

async fn check_receiver(check: &str, setting: &str, url: Option<&str>) -> Option<Finding> {
    Some(match reach(url?).await {
        Ok(detail) => Finding::ok(check, detail),
        Err(error) => Finding::failed(check, error, remedy(setting)),
    })
}

async fn check_trace_collector(config: &Config) -> Option<Finding> {
    const CHECK: &str = "trace collector";
    let url = config.trace_export().ok()?.0?.url;
    let address = format!("{}:{}", url.host_str()?, url.port_or_known_default()?);
    // A collector for gRPC does not answer HTTP/1.1, and one behind a proxy takes no direct connection.
    Some(match tokio::join!(reach(url.as_str()), connect(&address)) {
        (Ok(detail), _) => Finding::ok(CHECK, detail),
        (Err(_), Ok(())) => Finding::ok(CHECK, format!("{address} accepts connections")),
        (Err(error), Err(_)) => Finding::failed(CHECK, error, remedy("traces.otlp")),
    })
}
