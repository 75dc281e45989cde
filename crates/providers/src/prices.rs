//! The cost of model calls.

use std::collections::BTreeMap;

use machine::Usage;

use crate::Usage as Tokens;

/// The failure code of a model without a price, where a limit of cost applies.
pub const NO_PRICE: &str = "no_price";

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

/// Prices by `provider/model`, or else by `model`.
#[derive(Debug, Clone, Default)]
pub struct Prices(pub BTreeMap<String, Price>);

impl Prices {
    /// The price of a model, if it has one.
    #[must_use]
    pub fn find(&self, provider: &str, model: &str) -> Option<Price> {
        self.0.get(&format!("{provider}/{model}")).or_else(|| self.0.get(model)).copied()
    }

    /// See [`Price::usage`]. A model without a price costs nothing.
    #[must_use]
    pub fn usage(&self, provider: &str, model: &str, tokens: &Tokens) -> Usage {
        self.find(provider, model).unwrap_or_default().usage(tokens)
    }
}

impl Price {
    /// The tokens of a call, and its cost rounded up.
    #[must_use]
    pub fn usage(&self, tokens: &Tokens) -> Usage {
        let part = |tokens: u64, price: u64| u128::from(tokens) * u128::from(price);
        let cached = tokens.cached.min(tokens.tokens_in);
        let written = tokens.cache_written.min(tokens.tokens_in - cached);
        let sent = part(tokens.tokens_in - cached - written, self.input)
            + part(cached, self.cached)
            + part(written, self.cache_written);
        let cost = sent + part(tokens.tokens_out, self.output);
        Usage {
            tokens_in: tokens.tokens_in,
            tokens_out: tokens.tokens_out,
            cost_microusd: u64::try_from(cost.div_ceil(1_000_000)).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_is_tokens_times_price() {
        let prices = Prices(BTreeMap::from([
            (
                "m".to_owned(),
                Price { input: 3_000_000, cached: 300_000, cache_written: 3_750_000, output: 15_000_000 },
            ),
            (
                "p/m".to_owned(),
                Price { input: 1_000_000, cached: 1_000_000, cache_written: 1_000_000, output: 0 },
            ),
        ]));
        let tokens = Tokens { tokens_in: 1000, tokens_out: 100, ..Tokens::default() };
        assert_eq!(prices.usage("x", "m", &tokens).cost_microusd, 3000 + 1500);
        assert_eq!(prices.usage("p", "m", &tokens).cost_microusd, 1000);
        assert_eq!(prices.usage("x", "free", &tokens).cost_microusd, 0);
        let cached = Tokens { cached: 600, ..tokens };
        assert_eq!(prices.usage("x", "m", &cached).cost_microusd, 1200 + 180 + 1500);
        let written = Tokens { cache_written: 300, ..cached };
        assert_eq!(prices.usage("x", "m", &written).cost_microusd, 300 + 180 + 1125 + 1500);
    }
}
