//! A YAML file as a tree, and how the parts of a workflow are read from it.
//!
//! Where a string is expected, a scalar is taken as written, quoted or not. Elsewhere, its type follows the
//! core schema of YAML 1.2 (<https://yaml.org/spec/1.2.2/#103-core-schema>): `yes`, `1_000` and `2026-01-01`
//! are strings.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::{Map, Number, Value};
use serde_saphyr::Spanned;

use crate::{
    diagnostics::{Diagnostics, Position},
    suggestion::unknown,
};

/// Maximum length of a value that an error quotes, in characters.
const QUOTED_CHARS_MAX: usize = 40;

/// A value. Kept small, because a large workflow has many.
#[derive(Debug, Clone)]
pub(crate) struct Tree {
    pub(crate) kind: Kind,
    pub(crate) at: Position,
}

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Null,
    /// An unquoted scalar that some schema reads as a number or boolean. Its text is in the source, at this byte
    /// offset and with this length.
    Plain(u32, u32),
    Text(String),
    List(Vec<Tree>),
    Map(Vec<(Text, Tree)>),
}

/// Parses the source of a reader. `None` means that an error was reported.
pub(crate) fn parse(reader: Reader<'_>) -> Option<Tree> {
    let report = |error: serde_saphyr::Error| {
        let at = error.location().as_ref().map(Position::from).unwrap_or_default();
        reader.diagnostics.add(at, error.without_snippet().to_string().lines().next().unwrap_or_default());
    };
    serde_saphyr::from_str(reader.source).map_err(report).ok()
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = Spanned::<Kind>::deserialize(deserializer)?;
        let span = found.defined.span();
        let number =
            |number: Option<u64>| number.and_then(|number| u32::try_from(number).ok()).unwrap_or_default();
        let kind = match found.value {
            Kind::Plain(..) => Kind::Plain(number(span.byte_offset()), number(span.byte_len())),
            other => other,
        };
        Ok(Self { kind, at: Position::from(&found.referenced) })
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let found = Spanned::<String>::deserialize(deserializer)?;
        Ok(Self { value: found.value, at: Position::from(&found.referenced) })
    }
}

impl<'de> Deserialize<'de> for Kind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Kinds)
    }
}

struct Kinds;

impl<'de> Visitor<'de> for Kinds {
    type Value = Kind;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_none<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Kind, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_i128<E>(self, _: i128) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_u128<E>(self, _: u128) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Kind, E> {
        Ok(Kind::Plain(0, 0))
    }

    fn visit_str<E>(self, text: &str) -> Result<Kind, E> {
        Ok(Kind::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Kind, E> {
        Ok(Kind::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Kind, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Kind::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Kind, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Kind::Map(map))
    }
}

/// A string with its position.
#[derive(Debug, Clone)]
pub(crate) struct Text {
    pub(crate) value: String,
    pub(crate) at: Position,
}

/// Reads values from a tree, and reports errors.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) source: &'a str,
    pub(crate) diagnostics: &'a Diagnostics<'a>,
}

/// A type that can be read from a tree. `None` means that an error was reported.
pub(crate) trait Read: Sized {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self>;
}

impl Reader<'_> {
    /// A scalar as it is written in the file.
    pub(crate) fn scalar<'t>(&'t self, tree: &'t Tree) -> Option<&'t str> {
        match &tree.kind {
            Kind::Text(text) => Some(text),
            Kind::Plain(from, len) => {
                let (from, len) = (usize::try_from(*from).ok()?, usize::try_from(*len).ok()?);
                self.source.get(from..from + len).map(str::trim)
            }
            Kind::Null | Kind::List(_) | Kind::Map(_) => None,
        }
    }

    fn expected<T>(&self, tree: &Tree, expected: &str) -> Option<T> {
        let found = match &tree.kind {
            Kind::Null => "nothing".to_owned(),
            Kind::List(_) => "a list".to_owned(),
            Kind::Map(_) => "a mapping".to_owned(),
            Kind::Plain(..) | Kind::Text(_) => {
                let text: String =
                    self.scalar(tree).unwrap_or_default().chars().take(QUOTED_CHARS_MAX).collect();
                format!("{text:?}")
            }
        };
        self.diagnostics.add(tree.at, format!("expected {expected}; found {found}"));
        None
    }

    /// Reads an unquoted number.
    fn number<T: std::str::FromStr>(&self, tree: &Tree, expected: &str) -> Option<T> {
        let number = matches!(tree.kind, Kind::Plain(..)).then(|| self.scalar(tree)?.parse().ok()).flatten();
        number.or_else(|| self.expected(tree, expected))
    }

    /// Reads one of the given keywords.
    pub(crate) fn keyword<T: Clone>(&self, tree: &Tree, keywords: &[(&str, T)]) -> Option<T> {
        let found = self.scalar(tree).and_then(|text| keywords.iter().find(|(keyword, _)| *keyword == text));
        found.map(|(_, value)| value.clone()).or_else(|| {
            let keywords: Vec<&str> = keywords.iter().map(|(keyword, _)| *keyword).collect();
            self.expected(tree, &format!("one of {}", keywords.join(", ")))
        })
    }
}

impl Read for Text {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        match reader.scalar(tree) {
            Some(text) => Some(Self { value: text.to_owned(), at: tree.at }),
            None => reader.expected(tree, "a string"),
        }
    }
}

impl Read for bool {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.keyword(tree, &[("true", true), ("false", false)])
    }
}

impl Read for u16 {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.number(tree, "an integer")
    }
}

impl Read for u32 {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.number(tree, "an integer")
    }
}

impl Read for u64 {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.number(tree, "an integer")
    }
}

impl Read for f64 {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        reader.number(tree, "a number")
    }
}

impl<T: Read> Read for Box<T> {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        T::read(tree, reader).map(Self::new)
    }
}

/// Reads a list, without the invalid items.
impl<T: Read> Read for Vec<T> {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        match &tree.kind {
            Kind::List(items) => Some(items.iter().filter_map(|item| T::read(item, reader)).collect()),
            _ => reader.expected(tree, "a list"),
        }
    }
}

/// Reads a mapping, without the invalid entries.
impl<T: Read> Read for BTreeMap<String, T> {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let Kind::Map(entries) = &tree.kind else { return reader.expected(tree, "a mapping") };
        let read = |(key, value): &(Text, Tree)| Some((key.value.clone(), T::read(value, reader)?));
        Some(entries.iter().filter_map(read).collect())
    }
}

impl Read for Value {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        Some(match &tree.kind {
            Kind::Null => Self::Null,
            Kind::Text(text) => Self::String(text.clone()),
            Kind::Plain(..) => {
                let text = reader.scalar(tree)?;
                match plain(text) {
                    Ok(value) => value,
                    Err(expected) => return reader.expected(tree, expected),
                }
            }
            Kind::List(items) => {
                Self::Array(items.iter().map(|item| Self::read(item, reader)).collect::<Option<_>>()?)
            }
            Kind::Map(entries) => {
                let entries =
                    entries.iter().map(|(key, value)| Some((key.value.clone(), Self::read(value, reader)?)));
                Self::Object(entries.collect::<Option<Map<_, _>>>()?)
            }
        })
    }
}

/// Reads an unquoted scalar according to the core schema.
///
/// A number that neither JSON nor 64 bits can represent is an error, which says what was expected.
fn plain(text: &str) -> Result<Value, &'static str> {
    match text {
        "true" | "True" | "TRUE" => return Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => return Ok(Value::Bool(false)),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" | "-.inf" | "-.Inf" | "-.INF" | ".nan"
        | ".NaN" | ".NAN" => return Err("a finite number"),
        _ => {}
    }
    let out_of_range = "an integer of at most 64 bits (quote longer ones)";
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix)
            && !digits.is_empty()
            && digits.chars().all(|digit| digit.is_digit(radix))
        {
            // A longer one is an id or an address.
            return Ok(u64::from_str_radix(digits, radix).map_or_else(|_| Value::from(text), Value::from));
        }
    }
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if !unsigned.is_empty() && is_digits(unsigned) {
        let (signed, unsigned) = (text.parse::<i64>().map(Value::from), text.parse::<u64>().map(Value::from));
        return signed.or(unsigned).map_err(|_| out_of_range);
    }
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
    let is_float = is_digits(whole) && is_digits(fraction) && is_digits(exponent);
    if is_float && !exponent.is_empty() && !(whole.is_empty() && fraction.is_empty()) {
        let number = text.parse().ok().and_then(Number::from_f64);
        return number.map(Value::Number).ok_or("a number in the range of a double");
    }
    Ok(Value::from(text))
}

/// The fields of a mapping. Fields that nothing has read are errors.
pub(crate) struct Fields<'t, 'r> {
    what: &'static str,
    at: Position,
    entries: &'t [(Text, Tree)],
    known: Vec<&'static str>,
    reader: Reader<'r>,
}

impl<'t, 'r> Fields<'t, 'r> {
    pub(crate) fn of(tree: &'t Tree, what: &'static str, reader: Reader<'r>) -> Option<Self> {
        match &tree.kind {
            Kind::Map(entries) => Some(Self { what, at: tree.at, entries, known: Vec::new(), reader }),
            _ => reader.expected(tree, &format!("{what}: a mapping")),
        }
    }

    /// Whether a field is present. The field counts as known from then on.
    pub(crate) fn has(&mut self, name: &'static str) -> bool {
        self.tree(name).is_some()
    }

    fn tree(&mut self, name: &'static str) -> Option<&'t Tree> {
        if !self.known.contains(&name) {
            self.known.push(name);
        }
        let entry = self.entries.iter().find(|(key, _)| key.value == name);
        entry.map(|(_, tree)| tree).filter(|tree| !matches!(tree.kind, Kind::Null))
    }

    /// Reads an optional field. Returns `None` also if it is invalid.
    pub(crate) fn optional<T: Read>(&mut self, name: &'static str) -> Option<T> {
        T::read(self.tree(name)?, self.reader)
    }

    /// Reads a required field.
    pub(crate) fn required<T: Read>(&mut self, name: &'static str) -> Option<T> {
        match self.tree(name) {
            Some(tree) => T::read(tree, self.reader),
            None => {
                self.reader.diagnostics.add(self.at, format!("{} requires `{name}`", self.what));
                None
            }
        }
    }

    /// The position of a field, or of the mapping if the field is absent.
    pub(crate) fn position(&self, name: &str) -> Position {
        let entry = self.entries.iter().find(|(key, _)| key.value == name);
        entry.map_or(self.at, |(_, tree)| tree.at)
    }

    /// Reports the fields that nothing has read. Returns whether there were none.
    pub(crate) fn deny_unknown(self) -> bool {
        let unknown_fields = self.entries.iter().filter(|(key, _)| !self.known.contains(&key.value.as_str()));
        let count = unknown_fields.map(|(key, _)| {
            let message = unknown("field", &key.value, self.known.iter().copied());
            let known = self.known.join(", ");
            self.reader.diagnostics.add(key.at, format!("{message}; {} accepts {known}", self.what));
        });
        count.count() == 0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(source: &str) -> Result<Value, String> {
        let tree: Tree = serde_saphyr::from_str(source).map_err(|error| error.to_string())?;
        let diagnostics = Diagnostics::new("w");
        let value = Value::read(&tree, Reader { source, diagnostics: &diagnostics });
        diagnostics.into_result(value).map_err(|errors| errors.to_string())
    }

    #[test]
    fn hexadecimal_digits_beyond_64_bits_are_text() {
        for digits in [17, 32, 40] {
            let id = format!("0x{}", "f".repeat(digits));
            assert_eq!(read(&id), Ok(json!(id)));
        }
    }

    #[test]
    fn untagged_scalars_follow_the_yaml_core_schema() {
        let source = "\
[yes, no, on, off, y, 1_000, 0b11, 2026-12-17, 12:30, 0x, '010', !!str 7, \"a\\nb\",
 true, FALSE, ~, null, 010, +7, -12, 0o17, 0xfF, 1., .5, 1e3, -1.25E-2, 18446744073709551615, -9223372036854775808]";
        let expected = json!([
            "yes",
            "no",
            "on",
            "off",
            "y",
            "1_000",
            "0b11",
            "2026-12-17",
            "12:30",
            "0x",
            "010",
            "7",
            "a\nb",
            true,
            false,
            null,
            null,
            10,
            7,
            -12,
            15,
            255,
            1.0,
            0.5,
            1000.0,
            -0.0125,
            18_446_744_073_709_551_615_u64,
            i64::MIN
        ]);
        assert_eq!(read(source).unwrap(), expected);
        assert_eq!(
            read("é: &x no\nb: *x\nc: &y 010 # ten\nd: *y\n").unwrap(),
            json!({"é": "no", "b": "no", "c": 10, "d": 10})
        );
    }

    #[test]
    fn numbers_that_would_lose_digits_are_rejected() {
        for source in ["a: 18446744073709551616", "a: -9223372036854775809"] {
            let error = read(source).unwrap_err();
            assert!(error.starts_with("w:1:4: expected an integer of at most 64 bits"), "{error}");
        }
        read("a: .inf").unwrap_err();
        read("a: 1e999").unwrap_err();
    }
}
