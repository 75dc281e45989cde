//! A turn that all later requests of its conversation share, so that what they need of it is worked out once.

use std::{
    fmt,
    ops::Deref,
    sync::{Arc, OnceLock},
};

use crate::{Turn, dialect::EncodedTurn};

/// A turn with its results. Clones share it.
#[derive(Clone, Default)]
pub struct SharedTurn(Arc<(Turn, Derived)>);

/// What requests have worked out of a turn.
#[derive(Clone, Default)]
pub(crate) struct Derived {
    /// Its JSON in the form of the first request that could keep it.
    pub(crate) encoded: OnceLock<EncodedTurn>,
    /// A bound of the least number of its tokens.
    pub(crate) tokens_min_bound: OnceLock<usize>,
}

impl SharedTurn {
    /// The turn, to change it. One that is shared is copied first.
    pub fn to_mut(&mut self) -> &mut Turn {
        let (turn, derived) = Arc::make_mut(&mut self.0);
        *derived = Derived::default();
        turn
    }

    pub(crate) fn derived(&self) -> &Derived {
        &self.0.1
    }
}

impl From<Turn> for SharedTurn {
    fn from(turn: Turn) -> Self {
        Self(Arc::new((turn, Derived::default())))
    }
}

impl Deref for SharedTurn {
    type Target = Turn;

    fn deref(&self) -> &Turn {
        &self.0.0
    }
}

impl PartialEq for SharedTurn {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl fmt::Debug for SharedTurn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}
