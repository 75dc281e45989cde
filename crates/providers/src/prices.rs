//! The cost of model calls: at a configured price, or else at the vendor's list price.

mod table;

use std::{collections::BTreeMap, sync::Arc};

use machine::{Charge, Pricing, TokenDetails, limits};
use quick_cache::sync::Cache;

use self::table::Entry;
pub use self::table::{Billing, check_vendor};
use crate::Usage;

/// The failure code of a model without a price, where a limit of cost applies.
pub const NO_PRICE: &str = "no_price";

/// Maximum number of models whose entries in the table are remembered. Workers can name any.
const ENTRIES_MAX: usize = 4_096;

/// The price of a model, in millionths of a US dollar per million tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Price {
    /// Per million input tokens.
    pub input: u64,
    /// Per million input tokens read from the provider's cache.
    pub cached: u64,
    /// Per million input tokens written to the provider's cache.
    pub cache_written: u64,
    /// Per million output tokens.
    pub output: u64,
}

impl Price {
    /// The cost of a call, in millionths of millionths of a US dollar.
    fn picousd(&self, tokens: &Usage) -> u128 {
        let part = |tokens: u64, price: u64| u128::from(tokens) * u128::from(price);
        let (cached, written) = tokens.cache_parts();
        part(tokens.tokens_in - cached - written, self.input)
            + part(cached, self.cached)
            + part(written, self.cache_written)
            + part(tokens.tokens_out, self.output)
    }
}

/// Finds the prices of models.
#[derive(Debug)]
pub struct Prices {
    configured: BTreeMap<String, Price>,
    providers: BTreeMap<String, Billing>,
    /// What the table has, by provider and model.
    entries: Cache<(String, String), Option<Arc<Entry>>>,
}

impl Default for Prices {
    fn default() -> Self {
        Self::new(BTreeMap::new(), BTreeMap::new())
    }
}

impl Prices {
    /// Takes the configured prices, by `provider/model` or by `model`, and how each provider is billed without one.
    #[must_use]
    pub fn new(configured: BTreeMap<String, Price>, providers: BTreeMap<String, Billing>) -> Self {
        Self { configured, providers, entries: Cache::new(ENTRIES_MAX) }
    }

    /// How the calls of a model at one of the node's providers are priced.
    #[must_use]
    pub fn find(&self, provider: &str, model: &str) -> Tariff {
        self.find_with(provider, model, self.providers.get(provider))
    }

    /// How a call that a worker reports is priced. A provider that the node does not have is taken for a vendor's id,
    /// which may be followed by a dot and the name of an API.
    #[must_use]
    pub fn find_reported(&self, provider: &str, model: &str) -> Tariff {
        if self.providers.contains_key(provider) || provider.len().max(model.len()) > limits::NAME_BYTES_MAX {
            return self.find(provider, model);
        }
        let vendor = provider.split('.').next().filter(|id| !id.is_empty()).map(str::to_owned);
        self.find_with(provider, model, Some(&Billing { vendor, ..Billing::default() }))
    }

    fn find_with(&self, provider: &str, model: &str, billing: Option<&Billing>) -> Tariff {
        let own = self.configured.get(&format!("{provider}/{model}"));
        if let Some(price) = own.or_else(|| self.configured.get(model)) {
            return Tariff(Some(Source::Configured(*price)));
        }
        let Some(billing) = billing else { return Tariff(None) };
        let key = (provider.to_owned(), model.to_owned());
        let entry = self.entries.get(&key).unwrap_or_else(|| {
            let entry = billing.entry(model).map(Arc::new);
            self.entries.insert(key, entry.clone());
            entry
        });
        Tariff(entry.map(Source::Table))
    }
}

/// How the calls of one model are priced.
#[derive(Debug, Clone)]
pub struct Tariff(Option<Source>);

#[derive(Debug, Clone)]
enum Source {
    Configured(Price),
    Table(Arc<Entry>),
}

impl Tariff {
    /// Where its prices come from.
    #[must_use]
    pub fn pricing(&self) -> Pricing {
        match self.0 {
            None => Pricing::Unpriced,
            Some(Source::Configured(_)) => Pricing::Configured,
            Some(Source::Table(_)) => Pricing::Table,
        }
    }

    /// The charge of a call that ends now. Its cost is rounded up, so that small calls are not free; without a price
    /// it is 0.
    #[must_use]
    pub fn charge(&self, tokens: &Usage) -> Charge {
        let picousd = self.0.as_ref().and_then(|source| match source {
            Source::Configured(price) => Some(price.picousd(tokens)),
            Source::Table(entry) => entry.picousd(tokens),
        });
        let cost_microusd = u64::try_from(picousd.unwrap_or(0).div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let Usage { tokens_in, tokens_out, cached, cache_written, reasoning, estimated } = *tokens;
        Charge {
            usage: machine::Usage { tokens_in, tokens_out, cost_microusd },
            token_details: TokenDetails { cached, cache_written, reasoning, estimated },
            pricing: if picousd.is_some() { self.pricing() } else { Pricing::Unpriced },
            is_interrupted: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PromptCacheTtl, Settings};

    const SONNET: &str = "claude-sonnet-4-5";

    fn prices() -> Prices {
        let configured = [
            ("m", Price { input: 3_000_000, cached: 300_000, cache_written: 3_750_000, output: 15_000_000 }),
            ("p/m", Price { input: 1_000_000, cached: 1_000_000, cache_written: 1_000_000, output: 0 }),
            ("rebate/claude-sonnet-4-5", Price { input: 1_000_000, ..Price::default() }),
        ];
        let at = |url: &str| Billing { base_url: url.into(), ..Billing::default() };
        let (direct, local) = (at("https://api.anthropic.com/v1/"), at("http://127.0.0.1:4000/"));
        let settings = Settings { prompt_cache_ttl: PromptCacheTtl::Hour, ..Settings::default() };
        let providers = [
            ("hourly", Billing { settings, ..direct.clone() }),
            ("rebate", direct.clone()),
            ("direct", direct),
            ("proxy", Billing { vendor: Some("anthropic".into()), ..local.clone() }),
            ("anthropic", local),
            ("gpt", at("https://api.openai.com/v1/")),
        ];
        Prices::new(
            configured.map(|(name, price)| (name.to_owned(), price)).into(),
            providers.map(|(name, billing)| (name.to_owned(), billing)).into(),
        )
    }

    fn cost(tariff: &Tariff, tokens: Usage) -> (u64, Pricing) {
        let charge = tariff.charge(&tokens);
        (charge.usage.cost_microusd, charge.pricing)
    }

    #[test]
    fn a_configured_price_wins_and_the_table_is_only_for_its_vendors() {
        let (prices, tokens) = (prices(), Usage { tokens_in: 1000, tokens_out: 100, ..Usage::default() });
        for (provider, model, expected) in [
            ("x", "m", (4_500, Pricing::Configured)),
            ("p", "m", (1_000, Pricing::Configured)),
            ("rebate", SONNET, (1_000, Pricing::Configured)),
            ("direct", SONNET, (4_500, Pricing::Table)),
            ("proxy", SONNET, (4_500, Pricing::Table)),
            ("anthropic", SONNET, (0, Pricing::Unpriced)),
            ("direct", "unheard", (0, Pricing::Unpriced)),
            ("gpt", "whisper-1", (0, Pricing::Unpriced)),
        ] {
            assert_eq!(cost(&prices.find(provider, model), tokens), expected, "{provider}/{model}");
            assert_eq!(cost(&prices.find_reported(provider, model), tokens), expected, "{provider}/{model}");
        }
        assert_eq!(cost(&prices.find_reported("openai.chat", "gpt-4o-mini"), tokens), (210, Pricing::Table));
        for provider in ["", "ollama", "openai-compatible"] {
            assert_eq!(prices.find_reported(provider, "gpt-4o-mini").pricing(), Pricing::Unpriced);
        }
    }

    #[test]
    fn the_cache_and_long_prompts_have_their_own_prices() {
        let prices = prices();
        let tokens =
            Usage { tokens_in: 1000, tokens_out: 100, cached: 600, cache_written: 300, ..Usage::default() };
        assert_eq!(cost(&prices.find("x", "m"), tokens).0, 300 + 180 + 1125 + 1500);
        assert_eq!(cost(&prices.find("direct", SONNET), tokens).0, 300 + 180 + 1125 + 1500);
        assert_eq!(cost(&prices.find("hourly", SONNET), tokens).0, 300 + 180 + 1800 + 1500);
        let prompt =
            |tokens_in| cost(&prices.find("direct", SONNET), Usage { tokens_in, ..Usage::default() });
        assert_eq!((prompt(200_000).0, prompt(200_001).0), (600_000, 1_200_006));
    }

    #[test]
    fn a_call_of_less_than_a_millionth_is_not_free() {
        let tariff = prices().find("gpt", "text-embedding-3-small");
        let costs = [0, 20, 50, 51].map(|tokens_in| cost(&tariff, Usage { tokens_in, ..Usage::default() }).0);
        assert_eq!(costs, [0, 1, 1, 2]);
    }
}
