//! Values by their labels.

use std::collections::BTreeMap;

use hashbrown::{Equivalent, HashMap};

/// Replaces the labels of series beyond a limit.
pub(super) const OTHER: &str = "(other)";

/// Values by `N` labels. Looking one up allocates nothing.
#[derive(Debug, Default)]
pub(super) struct Table<const N: usize, V>(pub(super) HashMap<[String; N], V>);

/// Labels to look up. They have the hash of the owned ones.
#[derive(Hash)]
struct Borrowed<'a, const N: usize>([&'a str; N]);

impl<const N: usize> Equivalent<[String; N]> for Borrowed<'_, N> {
    /// Compares without passing empty labels to the C library.
    ///
    /// Most labels are empty most of the time, and the pointer of an empty string is dangling. Where the C library
    /// compares with masked loads (AVX-512), a load from an unmapped address costs 170 ns, although no byte of it is
    /// used.
    fn equivalent(&self, owned: &[String; N]) -> bool {
        let mut pairs = self.0.into_iter().zip(owned);
        pairs.all(|(ours, theirs)| ours.len() == theirs.len() && (ours.is_empty() || ours == theirs))
    }
}

impl<const N: usize, V: Default> Table<N, V> {
    pub(super) fn get_mut(&mut self, labels: [&str; N]) -> Option<&mut V> {
        self.0.get_mut(&Borrowed(labels))
    }

    /// Updates a value, which is created if necessary. Once there are `max` values, new labels all become [`OTHER`].
    pub(super) fn update(&mut self, labels: [&str; N], max: usize, update: impl FnOnce(&mut V)) {
        if let Some(value) = self.get_mut(labels) {
            return update(value);
        }
        if self.0.len() >= max {
            return self.update([OTHER; N], usize::MAX, update);
        }
        update(self.0.entry(labels.map(str::to_owned)).or_default());
    }

    /// A copy, in the order of the labels.
    pub(super) fn sorted(&self) -> BTreeMap<[String; N], V>
    where
        V: Clone,
    {
        self.0.iter().map(|(labels, value)| (labels.clone(), value.clone())).collect()
    }
}

/// The value of a label that is left out when it is empty.
pub(super) fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
