//! Pages of the lists that are whole unless a request has a `limit`: workers, queues, tokens, tenants and budgets.

use std::fmt;

use schemars::{Schema, json_schema};

use crate::{
    cursor::{self, Scan},
    text::{Text, TextForm},
};

/// Maximum `limit` of these lists.
pub const PAGE_MAX: usize = 1_000;

/// The sort key of an item, in hexadecimal: that keeps its order, and needs no escapes in a URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position(String);

impl Position {
    /// The position of an item in a list that is sorted by these fields.
    pub(crate) fn of(fields: &[&str]) -> Self {
        Self(hex::encode(fields.join("\0")))
    }
}

impl TextForm for Position {
    const EXPECTED: &str = "the `next_cursor` of a previous page";

    fn write(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let key = hex::decode(text).ok()?;
        Some(Self(hex::encode(key)))
    }

    fn schema() -> Schema {
        json_schema!({"type": "string", "pattern": "^([0-9a-fA-F]{2})*$"})
    }
}

/// An item of such a list.
pub trait Listed {
    /// Where it is in the list. Items with the same position are on one page, even if that exceeds the limit.
    fn position(&self) -> Position;
}

/// A name stands for its item, so that only the items of the page have to be read.
impl Listed for String {
    fn position(&self) -> Position {
        Position::of(&[self])
    }
}

/// The page that a request asks for. The default is the whole list.
#[derive(Debug, Clone, Default)]
pub struct Paging {
    /// The page size.
    pub limit: Option<usize>,
    /// The position after which the page begins.
    pub cursor: Option<Text<Position>>,
}

/// The items of a page in their order, and the cursor of the next page.
pub type Page<T> = (Vec<T>, Option<Text<Position>>);

impl Paging {
    /// Selects the page from all items, which may come in any order.
    pub fn select<T: Listed>(&self, items: impl IntoIterator<Item = T>) -> Page<T> {
        let found = items.into_iter().map(|item| (item.position(), item)).collect();
        self.select_from(Scan { found, until: None })
    }

    /// Selects the page from items that may be complete only up to some position.
    pub fn select_from<T>(&self, mut scan: Scan<T, Position>) -> Page<T> {
        if let Some(Text(after)) = &self.cursor {
            scan.found.retain(|(position, _)| position > after);
        }
        let limit = self.limit.map_or(usize::MAX, |limit| limit.clamp(1, PAGE_MAX));
        let (items, next) = cursor::page(vec![scan], limit);
        (items, next.map(Text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_whole_without_a_limit() {
        let names: Vec<String> = (0..=PAGE_MAX).map(|number| format!("{number} é&")).collect();
        for (limit, len) in [(None, names.len()), (Some(0), 1), (Some(usize::MAX), PAGE_MAX)] {
            let (page, next) = Paging { limit, cursor: None }.select(names.clone());
            assert!(page.is_sorted());
            assert_eq!((page.len(), next.is_some()), (len, limit.is_some()));
        }
    }
}
