//! How much memory a message takes once it is decoded, estimated before it is. An element of a repeated field takes two
//! bytes on the wire if it is empty, and a whole struct in memory.

use std::{collections::HashMap, fmt, sync::LazyLock};

use prost::{
    Message as _,
    encoding::{WireType, decode_key, decode_varint},
};
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};

use crate::envelope::{self, Kind};

/// Maximum memory for the elements of one message.
const BYTES_MAX: usize = 48 << 20;
/// Maximum memory for each byte of a message, beyond [`ALLOWANCE_BYTES`].
const FACTOR_MAX: usize = 32;
/// Memory that any message may take.
const ALLOWANCE_BYTES: usize = 1 << 20;
/// Size of a string or of `Bytes`, and so of the largest kind of field.
const FIELD_BYTES: usize = 32;
/// Size of the largest number.
const NUMBER_BYTES: usize = 8;
/// A message with more fields than this has them in a `oneof`, where they share their memory.
const FIELDS_MAX: usize = 12;
/// No message of this size exceeds [`ALLOWANCE_BYTES`].
const SMALL_BYTES: usize = 2 * ALLOWANCE_BYTES / (FIELDS_MAX * FIELD_BYTES);
/// As deep as `prost` decodes.
const DEPTH_MAX: u32 = 100;

const STORAGE_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/storage.bin"));

/// The messages of the API and of stored records, by their full names.
static MESSAGES: LazyLock<HashMap<String, DescriptorProto>> = LazyLock::new(|| {
    let sets = [crate::api::DESCRIPTORS, STORAGE_DESCRIPTORS].map(FileDescriptorSet::decode);
    let mut messages = HashMap::new();
    for file in sets.into_iter().flat_map(|set| set.expect("the build script has encoded it").file) {
        register(&mut messages, &format!(".{}", file.package()), &file.message_type);
    }
    messages
});

fn register(messages: &mut HashMap<String, DescriptorProto>, scope: &str, declared: &[DescriptorProto]) {
    for message in declared {
        let name = format!("{scope}.{}", message.name());
        register(messages, &name, &message.nested_type);
        messages.insert(name, message.clone());
    }
}

/// Decoding a message would take too much memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooLarge {
    bytes: usize,
    limit: usize,
}

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bytes, limit } = self;
        write!(
            f,
            "decoding it would take about {bytes} bytes of memory, and the limit for its size is {limit}"
        )
    }
}

/// Checks that an exported history may be decoded. A damaged envelope passes, because decoding stops there.
///
/// # Errors
///
/// It would take more memory than the limit.
pub fn check_history(sealed: &[u8]) -> Result<(), TooLarge> {
    envelope::open(Kind::History, sealed)
        .map_or(Ok(()), |body| check(".orchestra.storage.v1.SessionHistory", body))
}

/// The same for the head of a history in parts.
///
/// # Errors
///
/// It would take more memory than the limit.
pub fn check_history_head(sealed: &[u8]) -> Result<(), TooLarge> {
    envelope::open(Kind::HistoryHead, sealed)
        .map_or(Ok(()), |body| check(".orchestra.storage.v1.HistoryHead", body))
}

/// The same for a part of a history.
///
/// # Errors
///
/// It would take more memory than the limit.
pub fn check_history_part(sealed: &[u8]) -> Result<(), TooLarge> {
    envelope::open(Kind::HistoryPart, sealed)
        .map_or(Ok(()), |body| check(".orchestra.storage.v1.HistoryPart", body))
}

/// Checks that a message of the API may be decoded.
pub(crate) fn check_api<M>(encoded: &[u8]) -> Result<(), TooLarge> {
    if encoded.len() < SMALL_BYTES {
        return Ok(());
    }
    // The type of a request or response has the name of its message.
    let name = std::any::type_name::<M>().rsplit("::").next().unwrap_or_default();
    check(&format!(".orchestra.v1.{name}"), encoded)
}

fn check(name: &str, encoded: &[u8]) -> Result<(), TooLarge> {
    let bytes = MESSAGES.get(name).map_or(0, |message| estimate(message, encoded, 0));
    let limit = BYTES_MAX.min(ALLOWANCE_BYTES + FACTOR_MAX * encoded.len());
    if bytes > limit { Err(TooLarge { bytes, limit }) } else { Ok(()) }
}

/// The memory for the elements of all repeated fields, up to the point where decoding would fail.
fn estimate(message: &DescriptorProto, mut encoded: &[u8], depth: u32) -> usize {
    let mut bytes = 0;
    while !encoded.is_empty() {
        let Some((number, content)) = next_field(&mut encoded) else {
            // The decoder notices only afterwards that a field reaches beyond its message, so it could hold anything.
            return if depth == 0 { bytes } else { BYTES_MAX + 1 };
        };
        let Some(field) = message.field.iter().find(|field| field.number().unsigned_abs() == number) else {
            continue;
        };
        let nested = if field.r#type() == Type::Message { MESSAGES.get(field.type_name()) } else { None };
        if field.label() == Label::Repeated {
            bytes += match nested {
                Some(nested) => FIELD_BYTES * nested.field.len().min(FIELDS_MAX),
                None if matches!(field.r#type(), Type::String | Type::Bytes) => FIELD_BYTES,
                // Packed numbers take at least a byte each.
                None => NUMBER_BYTES * content.len().max(1),
            };
        }
        if let Some(nested) = nested.filter(|_| depth < DEPTH_MAX) {
            bytes += estimate(nested, content, depth + 1);
        }
    }
    bytes
}

/// Reads the number of a field and its content, which is empty for a varint. `None` if it is malformed.
fn next_field<'a>(encoded: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(encoded).ok()?;
    let len = match wire_type {
        WireType::Varint => decode_varint(encoded).map(|_| 0).ok()?,
        WireType::LengthDelimited => usize::try_from(decode_varint(encoded).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        // The decoder skips a group and goes on, so this must not stop at one.
        WireType::StartGroup | WireType::EndGroup => 0,
    };
    let (content, rest) = (*encoded).split_at_checked(len)?;
    *encoded = rest;
    Some((number, content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api;

    #[test]
    fn empty_elements_are_refused_also_behind_an_unknown_group() {
        let request = api::WriteRecordsRequest {
            records: vec![api::NewRecord::default(); 50_000],
            ..Default::default()
        };
        for prefix in [&[][..], &[0x7b, 0x7c][..]] {
            assert!(
                check_api::<api::WriteRecordsRequest>(&[prefix, &request.encode_to_vec()[..]].concat())
                    .is_err()
            );
        }
    }

    #[test]
    fn a_field_that_reaches_beyond_its_message_is_refused() {
        // An event of two bytes, whose last field claims the four after it.
        assert!(
            check(".orchestra.storage.v1.SessionHistory", &[0x22, 2, 0x52, 4, 0x78, 0, 0x78, 0]).is_err()
        );
    }
}
