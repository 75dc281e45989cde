//! Attributes of spans. They borrow their strings.

use std::fmt;

/// Name and value of an attribute.
pub(crate) type Attribute<'a> = (&'a str, Value<'a>);

/// The value of an attribute.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Text(&'a str),
    /// Sent as text.
    Id(&'a dyn fmt::Display),
    Number(i64),
    Double(f64),
    Flag(bool),
    /// A list that has only this text.
    ListOfOne(&'a str),
}

#[cfg(test)]
impl Value<'_> {
    pub(crate) fn to_json(self) -> serde_json::Value {
        match self {
            Self::Text(text) => text.into(),
            Self::Id(id) => id.to_string().into(),
            Self::Number(number) => number.into(),
            Self::Double(number) => number.into(),
            Self::Flag(flag) => flag.into(),
            Self::ListOfOne(text) => vec![text].into(),
        }
    }
}
