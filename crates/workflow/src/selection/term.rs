//! What a computed key may be, such as that in `input.rows[index + 1]`. The node finds that out without a library.
//!
//! - **Invariant:** the candidates of a term include every key that the library may compute. Where the libraries
//!   disagree, or may round, there is no answer, and the value around the key is read as a whole.

use super::Key;

/// Maximum size of a key, in bytes. With a longer one, all members are read.
pub const KEY_BYTES_MAX: usize = 4 << 10;

/// A value that can name a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scalar {
    /// A position, which counts from the end if it is negative.
    Integer(i64),
    /// The name of a field.
    Text(String),
}

/// A part of an expression or template that yields a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Term {
    /// A literal.
    Constant(Scalar),
    /// The value at a path.
    Value(Vec<Key>),
    /// The number of members of the list or object at a path.
    Size(Vec<Key>),
    /// Any of these, as with a condition.
    Either(Vec<Term>),
    /// A conversion.
    Unary(Unary, Box<Term>),
    /// An operator.
    Binary(Binary, Box<Term>, Box<Term>),
}

/// A function of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unary {
    /// The value as a text.
    ToText,
    /// The value as an integer.
    ToInteger,
    /// A text in lower case.
    Lower,
    /// A text in upper case.
    Upper,
    /// A text without the space around it.
    Trim,
    /// A text as it is. `in` looks up a name, whereas it searches a list for a number.
    Name,
}

/// A function of two values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binary {
    /// `+`, of integers or of texts.
    Add,
    /// `-`.
    Subtract,
    /// `*`.
    Multiply,
    /// `/`, where it leaves no remainder.
    Divide,
    /// A division that drops the remainder.
    Quotient,
    /// `%`.
    Remainder,
    /// Both values as one text.
    Join,
}

/// The variables of a step. Each method returns `None` if it does not know.
pub trait Source {
    /// The values to which a path may lead.
    fn values(&self, keys: &[Key]) -> Option<Vec<Scalar>>;
    /// The sizes of the lists or objects to which a path may lead.
    fn sizes(&self, keys: &[Key]) -> Option<Vec<Scalar>>;
    /// Permits the work for this many values. That bounds the work for a step.
    fn spend(&self, values: usize) -> Option<()>;
}

impl Term {
    pub(crate) fn unary(self, function: Unary) -> Self {
        Self::Unary(function, Box::new(self))
    }

    pub(crate) fn binary(self, operator: Binary, right: Self) -> Self {
        Self::Binary(operator, Box::new(self), Box::new(right))
    }

    pub(crate) fn negated(self) -> Self {
        Self::Constant(Scalar::Integer(0)).binary(Binary::Subtract, self)
    }

    /// Its member, if it is a path.
    pub(crate) fn member(self, key: Key) -> Option<Self> {
        let Self::Value(mut keys) = self else { return None };
        keys.push(key);
        Some(Self::Value(keys))
    }

    /// Its size, if it is a path.
    pub(crate) fn size(self) -> Option<Self> {
        if let Self::Value(keys) = self { Some(Self::Size(keys)) } else { None }
    }

    /// The key that it is in a lookup.
    pub(crate) fn into_key(self) -> Key {
        match self {
            Self::Constant(Scalar::Text(name)) => Key::Name(name),
            Self::Constant(Scalar::Integer(position)) => {
                usize::try_from(position).map_or(Key::Computed(self), Key::Position)
            }
            computed => Key::Computed(computed),
        }
    }

    /// Whether all the paths in it pass a test.
    pub(super) fn all_paths(&self, test: &dyn Fn(&[Key]) -> bool) -> bool {
        match self {
            Self::Constant(_) => true,
            Self::Value(keys) | Self::Size(keys) => test(keys),
            Self::Either(terms) => terms.iter().all(|term| term.all_paths(test)),
            Self::Unary(_, term) => term.all_paths(test),
            Self::Binary(_, left, right) => left.all_paths(test) && right.all_paths(test),
        }
    }

    /// About its memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let of_key = |key: &Key| match key {
            Key::Name(name) => size_of::<Key>() + name.len(),
            Key::Computed(term) => term.bytes(),
            Key::Position(_) | Key::Each => size_of::<Key>(),
        };
        let inside = match self {
            Self::Constant(Scalar::Integer(_)) => 0,
            Self::Constant(Scalar::Text(text)) => text.len(),
            Self::Value(keys) | Self::Size(keys) => keys.iter().map(of_key).sum(),
            Self::Either(terms) => terms.iter().map(Self::bytes).sum(),
            Self::Unary(_, term) => term.bytes(),
            Self::Binary(_, left, right) => left.bytes() + right.bytes(),
        };
        size_of::<Self>() + inside
    }

    /// The values that it may have; `None` if only the library can tell.
    pub fn candidates(&self, source: &impl Source) -> Option<Vec<Scalar>> {
        let candidates = match self {
            Self::Constant(scalar) => vec![scalar.clone()],
            Self::Value(keys) => source.values(keys)?,
            Self::Size(keys) => source.sizes(keys)?,
            Self::Either(terms) => {
                terms.iter().map(|term| term.candidates(source)).collect::<Option<Vec<_>>>()?.concat()
            }
            Self::Unary(function, term) => term
                .candidates(source)?
                .into_iter()
                .map(|value| function.apply(value))
                .collect::<Option<_>>()?,
            Self::Binary(operator, left, right) => {
                let (left, right) = (left.candidates(source)?, right.candidates(source)?);
                source.spend(left.len() * right.len())?;
                let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (left, right)));
                pairs.map(|(left, right)| operator.apply(left, right)).collect::<Option<_>>()?
            }
        };
        source.spend(candidates.len())?;
        let is_long = |key: &Scalar| matches!(key, Scalar::Text(text) if text.len() > KEY_BYTES_MAX);
        (!candidates.iter().any(is_long)).then_some(candidates)
    }
}

impl Scalar {
    fn text(&self) -> String {
        match self {
            Self::Integer(number) => number.to_string(),
            Self::Text(text) => text.clone(),
        }
    }
}

impl Unary {
    fn apply(self, value: Scalar) -> Option<Scalar> {
        Some(match (self, value) {
            (Self::ToText, value) => Scalar::Text(value.text()),
            (Self::ToInteger, Scalar::Integer(number)) => Scalar::Integer(number),
            (Self::ToInteger, Scalar::Text(text)) => Scalar::Integer(text.parse().ok()?),
            (Self::Lower, Scalar::Text(text)) => Scalar::Text(text.to_lowercase()),
            (Self::Upper, Scalar::Text(text)) => Scalar::Text(text.to_uppercase()),
            (Self::Trim, Scalar::Text(text)) => Scalar::Text(text.trim().to_owned()),
            (Self::Name, Scalar::Text(text)) => Scalar::Text(text),
            (Self::Lower | Self::Upper | Self::Trim | Self::Name, Scalar::Integer(_)) => return None,
        })
    }
}

impl Binary {
    fn apply(self, left: &Scalar, right: &Scalar) -> Option<Scalar> {
        let (a, b) = match (self, left, right) {
            (Self::Join, ..) | (Self::Add, Scalar::Text(_), Scalar::Text(_)) => {
                return Some(Scalar::Text(left.text() + &right.text()));
            }
            (_, &Scalar::Integer(a), &Scalar::Integer(b)) => (a, b),
            _ => return None,
        };
        let is_natural = a >= 0 && b > 0;
        let result = match self {
            Self::Add => a.checked_add(b),
            Self::Subtract => a.checked_sub(b),
            Self::Multiply => a.checked_mul(b),
            Self::Divide if is_natural && a % b == 0 => Some(a / b),
            // The libraries divide doubles, which may round a larger quotient up.
            Self::Quotient if is_natural && u32::try_from(a).is_ok() => Some(a / b),
            Self::Remainder if is_natural => Some(a % b),
            Self::Divide | Self::Quotient | Self::Remainder | Self::Join => None,
        };
        result.map(Scalar::Integer)
    }
}
