//! Builds the configured model providers, or the simulated one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use edge::listeners::ListenError;
use engine::{CallRecorder, TenantEmbedder};
use memory::Embedder;
use providers::{
    BreakerOptions, HttpOptions, HttpProvider, Link, Price, Prices, PromptCacheTtl, ProviderOptions,
    Redactor, Router, RouterOptions, Secret, SharedStore, simulated,
};
use redis_tier::Redis;
use service::{EncryptedStore, SharedAnswers};
use telemetry::ModelObserver;
use workers::Workers;

use crate::{Config, config, error::StartError};

/// Name of the simulated provider.
const SIMULATED: &str = "simulated";

/// Starts the simulated provider, if the configuration asks for it.
pub(crate) async fn start_simulated(config: &Config) -> Result<Option<simulated::Server>, StartError> {
    if !config.simulates() {
        return Ok(None);
    }
    let rules = match &config.simulated.replies {
        None => Vec::new(),
        Some(path) => {
            let text = textfile::read_to_string(path)
                .map_err(|source| config::Error::Read { path: path.clone(), source })?;
            serde_json::from_str(&text)
                .map_err(|error| config::Error::Parse { path: path.clone(), message: error.to_string() })?
        }
    };
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let vendor = simulated::serve(address, config.simulated.behaviour.clone(), rules)
        .await
        .map_err(|source| ListenError { what: "simulated provider", address, source })?;
    Ok(Some(vendor))
}

/// Builds the router: the fallback chains of all roles, over the configured providers.
pub(crate) fn router(
    config: &Config,
    vendor: Option<&simulated::Server>,
    redactor: Redactor,
    observer: ModelObserver,
    redis: Option<Arc<Redis>>,
) -> Result<Router, StartError> {
    let mut configured = config.providers.clone();
    let mut roles = config.roles.clone();
    if let Some(vendor) = vendor {
        configured.insert(
            SIMULATED.into(),
            config::Provider {
                wire: config::Wire::Openai,
                base_url: vendor.base_url(),
                bedrock: None,
                vertex: None,
                azure: None,
                vendor: None,
                api_key_env: None,
                api_key_header: None,
                concurrency: config.simulated.concurrency.map_or(64, std::num::NonZeroUsize::get),
                connect_timeout_ms: 2_000,
                first_token_timeout_ms: 10_000,
                idle_timeout_ms: 5_000,
                circuit_failures: config::default_circuit_failures(),
                circuit_window_seconds: config::default_circuit_seconds(),
                circuit_rest_seconds: config::default_circuit_seconds(),
                simulated: true,
                body: serde_json::Map::new(),
                headers: BTreeMap::new(),
                headers_env: BTreeMap::new(),
                prompt_cache: None,
                prompt_cache_ttl: None,
                models: BTreeMap::new(),
            },
        );
        roles = BTreeMap::from([("default".to_owned(), vec![format!("{SIMULATED}/simulated")])]);
    }
    let mut providers = BTreeMap::new();
    for (name, provider) in configured {
        let (settings, cloud) = (provider.settings(), provider.cloud());
        let options = HttpOptions {
            wire: provider.wire.into(),
            base_url: provider.url(),
            api_key: provider.api_key_env.as_deref().map(Secret::from_env),
            connect_timeout: Duration::from_millis(provider.connect_timeout_ms),
            first_token_timeout: Duration::from_millis(provider.first_token_timeout_ms),
            idle_timeout: Duration::from_millis(provider.idle_timeout_ms),
            simulated: provider.simulated,
        };
        let mut http = HttpProvider::new(options, redactor.clone())
            .map_err(|error| StartError::Secret(format!("providers.{name}: {error}")))?
            .with_body(provider.body)
            .with_settings(settings);
        if let Some(cloud) = cloud {
            http = http.with_cloud(cloud);
        }
        let breaker = BreakerOptions {
            threshold: provider.circuit_failures,
            window: Duration::from_secs(provider.circuit_window_seconds),
            rest: Duration::from_secs(provider.circuit_rest_seconds),
        };
        let (provider, concurrency) = (Arc::new(http), provider.concurrency);
        providers.insert(name, ProviderOptions { provider, concurrency, breaker });
    }
    let chains = roles.into_iter().map(|(role, chain)| {
        let links = chain.iter().filter_map(|link| link.split_once('/'));
        let links = links.map(|(provider, model)| Link { provider: provider.into(), model: model.into() });
        (role, links.collect())
    });
    let roles: BTreeMap<String, Vec<Link>> = chains.collect();
    roles.values().flatten().for_each(|link| observer.create_series(link));
    let options = RouterOptions {
        prices: prices(config, &roles),
        roles,
        redactor,
        cache: config.cache.options(),
        shared: redis.map(|redis| shared_answers(config, redis)).transpose()?,
        observer: Some(Arc::new(observer)),
    };
    let has_transcripts = config.transcripts.as_ref().is_none_or(|transcripts| transcripts.enabled);
    let router = Router::new(providers, options).map(|router| router.with_transcripts(has_transcripts));
    router.map_err(|error| StartError::Config(config::Error::Invalid(error.to_string())))
}

/// The answers in Redis, which are encrypted if the node is.
fn shared_answers(config: &Config, redis: Arc<Redis>) -> Result<Arc<dyn SharedStore>, StartError> {
    let (answers, masters) = (Arc::new(SharedAnswers(redis)), config.masters().map_err(StartError::Secret)?);
    if masters.is_empty() {
        return Ok(answers);
    }
    Ok(Arc::new(EncryptedStore::start(answers, masters)))
}

/// Turns the texts of agent memory into vectors, if the configuration names a model for that.
pub(crate) fn embedder(
    config: &Config,
    router: &Arc<Router>,
    recorder: &Arc<CallRecorder>,
) -> Option<Arc<dyn Embedder>> {
    let (provider, model) = config.memory.embed.as_ref()?.split_once('/')?;
    let link = Link { provider: provider.into(), model: model.into() };
    Some(Arc::new(TenantEmbedder::new(Arc::clone(router), link, Arc::clone(recorder))))
}

/// Lets the router's prices apply to the calls that workers report.
pub(crate) fn price_reported_calls(workers: &Workers, router: &Arc<Router>) {
    let router = Arc::clone(router);
    workers.matching.price_with(move |call| {
        let tokens = providers::Usage {
            tokens_in: call.input_tokens,
            tokens_out: call.output_tokens,
            cached: call.cached_tokens,
            cache_written: call.cache_written_tokens,
            reasoning: call.reasoning_tokens,
            estimated: false,
        };
        let charge = router.prices().find_reported(&call.provider, &call.model).charge(&tokens);
        (charge.usage.cost_microusd, charge.pricing)
    });
}

/// Where the prices of the models that roles have at a provider come from, as the end of a sentence.
pub(crate) fn describe_prices(router: &Router, provider: &str) -> String {
    let links = router.roles().values().flatten().filter(|link| link.provider == provider);
    let models: BTreeSet<String> =
        links.map(|link| format!("{} ({})", link.model, router.tariff(link).pricing().name())).collect();
    if models.is_empty() { String::new() } else { format!("; prices: {}", Vec::from_iter(models).join(", ")) }
}

/// The prices of models. Where a configured one says nothing of Anthropic's cache, that follows from the input's.
fn prices(config: &Config, roles: &BTreeMap<String, Vec<Link>>) -> Prices {
    let mut prices = config.prices.clone();
    for Link { provider, model } in roles.values().flatten() {
        let name = format!("{provider}/{model}");
        let provider =
            config.providers.get(provider).filter(|provider| provider.wire == config::Wire::Anthropic);
        let price = config.prices.get(&name).or_else(|| config.prices.get(model)).copied();
        let Some((provider, mut price)) = provider.zip(price) else { continue };
        let factor = if provider.prompt_cache_ttl == Some(PromptCacheTtl::Hour) { 2.0 } else { 1.25 };
        price.cached_input_usd = price.cached_input_usd.or(Some(price.input_usd / 10.0));
        price.cache_write_usd = price.cache_write_usd.or(Some(price.input_usd * factor));
        prices.insert(name, price);
    }
    let providers = config.providers.iter().map(|(name, provider)| (name.clone(), provider.billing()));
    Prices::new(
        prices.into_iter().map(|(name, price)| (name, to_price(price))).collect(),
        providers.collect(),
    )
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "checked to be in 0..1e6")]
fn to_price(price: config::Price) -> Price {
    let micros = |usd: f64| (usd * 1e6).round() as u64;
    Price {
        input: micros(price.input_usd),
        cached: micros(price.cached_input_usd.unwrap_or(price.input_usd)),
        cache_written: micros(price.cache_write_usd.unwrap_or(price.input_usd)),
        output: micros(price.output_usd),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anthropics_cache_has_prices_without_being_given_any() {
        let config = Config::parse(
            "providers.a = {wire = 'anthropic', base_url = ''}\n\
             providers.h = {wire = 'anthropic', base_url = '', prompt_cache_ttl = '1h'}\n\
             providers.o = {wire = 'openai', base_url = ''}\n\
             prices.m = {input_usd = 4, output_usd = 0}\n\
             prices.'a/n' = {input_usd = 4, cached_input_usd = 1, output_usd = 0}\n",
        )
        .unwrap();
        let usage = providers::Usage { tokens_in: 110, cached: 100, cache_written: 10, ..Default::default() };
        for (provider, model, expected) in
            [("a", "m", 40 + 50), ("h", "m", 40 + 80), ("a", "n", 100 + 50), ("o", "m", 440)]
        {
            let chain = vec![Link { provider: provider.into(), model: model.into() }];
            let prices = prices(&config, &BTreeMap::from([("default".to_owned(), chain)]));
            let charge = prices.find(provider, model).charge(&usage);
            assert_eq!(charge.usage.cost_microusd, expected, "{provider}/{model}");
        }
    }

    #[test]
    fn list_prices_apply_at_a_vendor_and_its_declared_proxies() {
        let config = Config::parse(
            "providers.direct = {wire = 'openai', base_url = 'https://api.openai.com/v1/'}\n\
             providers.proxy = {wire = 'openai', base_url = 'http://proxy/', vendor = 'openai'}\n\
             providers.local = {wire = 'openai', base_url = 'http://proxy/'}\n\
             providers.fake = {wire = 'openai', base_url = 'https://api.openai.com/v1/', simulated = true}\n",
        )
        .unwrap();
        let prices = prices(&config, &BTreeMap::new());
        let found = ["direct", "proxy", "local", "fake"].map(|name| prices.find(name, "o3").pricing().name());
        assert_eq!(found, ["table", "table", "unpriced", "unpriced"]);
    }
}
