//! What the index of a tenant's sessions says about each of them. Since feature level 4.
//!
//! The row of [`Key::ByTenant`] is a Bloom filter over the session's terms. So a list passes over most sessions that do
//! not match without reading them, and a start writes no more rows than without it. A session that started below this
//! level has no sketch, and has to be read.
//!
//! - **Invariant:** a sketch has every term that is or was true of its session.

use ids::SessionId;

use crate::{Durability, Key, Read, Row, SessionRow, SessionStatus, Tables};

/// Number of bits that a term sets. With five labels, about one session in a thousand is read in vain.
const BITS_PER_TERM: usize = 4;

/// Something by which sessions are selected.
#[derive(Debug, Clone, Copy)]
pub enum Term<'a> {
    /// The name of the workflow.
    Workflow(&'a str),
    /// The key and the value of a label.
    Label(&'a str, &'a str),
    /// It has failed.
    Failed,
    /// It was canceled.
    Canceled,
    /// Its durability is `geo`.
    Geo,
}

impl Term<'_> {
    /// The term of a status. Those that most sessions reach have none, because each costs a write.
    #[must_use]
    pub fn of_status(status: SessionStatus) -> Option<Self> {
        match status {
            SessionStatus::Failed => Some(Self::Failed),
            SessionStatus::Canceled => Some(Self::Canceled),
            _ => None,
        }
    }

    /// Stored sketches depend on these bits, so they never change.
    fn bits(self) -> u128 {
        let (tag, first, second) = match self {
            Self::Workflow(name) => (1, name, ""),
            Self::Label(key, value) => (2, key, value),
            Self::Failed => (3, "", ""),
            Self::Canceled => (4, "", ""),
            Self::Geo => (5, "", ""),
        };
        // FNV-1a, and a final mix, because the last bytes hardly reach its upper bits.
        let bytes = [tag].into_iter().chain(first.bytes()).chain([0xff]).chain(second.bytes());
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325, step);
        let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hash.to_be_bytes()[..BITS_PER_TERM].iter().fold(0, |bits, byte| bits | 1 << (byte % 128))
    }
}

/// A set of terms that may seem to have more than it was given, but never fewer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sketch(pub u128);

impl Sketch {
    /// Whether it may have all terms of another sketch.
    #[must_use]
    pub fn may_contain(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl<'a> FromIterator<Term<'a>> for Sketch {
    fn from_iter<I: IntoIterator<Item = Term<'a>>>(terms: I) -> Self {
        Self(terms.into_iter().fold(0, |bits, term| bits | term.bits()))
    }
}

/// The key of a session in the index.
pub(crate) fn index_key(id: SessionId, row: &SessionRow) -> Key {
    Key::ByTenant(row.tenant.clone(), u64::MAX - row.created_at.0, id)
}

/// The row of a new session in the index.
pub(crate) fn index_row(tables: &impl Read, row: &SessionRow) -> Row {
    if !tables.shard().has_level_4() {
        return Row::Present;
    }
    let labels = row.labels.iter().map(|(key, value)| Term::Label(key, value));
    let geo = (row.durability == Durability::Geo).then_some(Term::Geo);
    Row::Sketch(labels.chain([Term::Workflow(&row.workflow)]).chain(geo).collect())
}

/// Adds the status with which a session has ended to its sketch.
pub(crate) fn record_end(tables: &mut impl Tables, id: SessionId, row: &SessionRow) {
    let Some(term) = Term::of_status(row.status) else { return };
    let key = index_key(id, row);
    if let Some(Row::Sketch(Sketch(bits))) = tables.get(&key) {
        tables.put(key, Row::Sketch(Sketch(bits | term.bits())));
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn the_bits_of_terms_never_change() {
        let terms = [Term::Workflow("w"), Term::Label("k", "v"), Term::Failed, Term::Canceled, Term::Geo];
        assert_eq!(Sketch::from_iter(terms), Sketch(0x0062_8083_8200_1000_2300_6000_0020_0181));
    }

    #[test]
    fn few_sessions_seem_to_have_the_label_of_another() {
        let wanted = Sketch::from_iter([Term::Label("order", "70000")]);
        let seems = |number: &u32| {
            let value = number.to_string();
            let labels = ["order", "user", "team", "ticket", "page"].map(|key| Term::Label(key, &value));
            Sketch::from_iter(labels.into_iter().chain([Term::Workflow("w")])).may_contain(wanted)
        };
        assert!(seems(&70_000));
        assert!((0..100_000).filter(seems).count() < 200);
    }
}
