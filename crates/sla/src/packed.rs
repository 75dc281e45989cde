//! Durations as they are sent, in the encoding V2 of `HdrHistogram`.
//!
//! It is written from and read into sparse histograms. The library would create a dense one for each series, with
//! 140 KB of counts for durations up to a minute, and a report over a month adds up thousands of them.
//!
//! The encoding (`HdrHistogram`, `AbstractHistogram.encodeIntoByteBuffer`): a cookie, the length of the counts, a
//! normalizing offset and the number of significant digits, four bytes each; the lowest value, the highest value
//! and a ratio, eight bytes each; then the counts in the order of their values, zigzag-encoded in LEB128 of at
//! most nine bytes. A negative number stands for that many counts of zero.

use bytes::{Buf as _, BufMut as _, Bytes};

/// Significant digits of durations, which are therefore exact to 0.1 %.
const DIGITS: u8 = 3;
const HEADER_BYTES: usize = 40;
const COOKIE: u32 = 0x1c84_9313;
/// Each power of two has two to this power counts, the fewest that distinguish [`DIGITS`] digits.
const COUNTS: u32 = 10;
/// Maximum number of counts in a histogram.
const COUNTS_MAX: u64 = ((u64::BITS - COUNTS + 1) as u64) << COUNTS;

/// Encodes durations in microseconds, shortest first, and how often each occurred.
pub(crate) fn pack(durations: impl Iterator<Item = (u64, u64)>) -> Bytes {
    let mut indexed: Vec<(u64, u64)> = Vec::new();
    for (micros, count) in durations {
        match indexed.last_mut() {
            Some((last, sum)) if *last == index(micros) => *sum = sum.saturating_add(count),
            _ => indexed.push((index(micros), count)),
        }
    }
    let (mut counts, mut next) = (Vec::with_capacity(4 * indexed.len()), 0);
    for (index, count) in indexed {
        if index > next {
            put_number(&mut counts, -(index - next).cast_signed());
        }
        put_number(&mut counts, i64::try_from(count).unwrap_or(i64::MAX));
        next = index + 1;
    }
    let mut bytes = Vec::with_capacity(HEADER_BYTES + counts.len());
    for field in [COOKIE, u32::try_from(counts.len()).unwrap_or(u32::MAX), 0, DIGITS.into()] {
        bytes.put_u32(field);
    }
    let highest = value(next.min(COUNTS_MAX - 1)).max(2);
    for field in [1, highest, 1f64.to_bits()] {
        bytes.put_u64(field);
    }
    bytes.extend(counts);
    bytes.into()
}

/// Appends a number.
fn put_number(bytes: &mut Vec<u8>, number: i64) {
    let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
    // The ninth byte has eight bits of the number.
    for _ in 0..8 {
        if zigzag < 0x80 {
            break;
        }
        bytes.push(zigzag.to_le_bytes()[0] | 0x80);
        zigzag >>= 7;
    }
    bytes.push(zigzag.to_le_bytes()[0]);
}

/// The index at which a value is counted.
fn index(value: u64) -> u64 {
    let doubled = value.checked_ilog2().unwrap_or(0).saturating_sub(COUNTS);
    (u64::from(doubled) << COUNTS) + (value >> doubled)
}

/// Decodes durations in microseconds and how often each occurred; `None` for an encoding that this version does
/// not know.
pub(crate) fn unpack(mut bytes: Bytes) -> Option<Vec<(u64, u64)>> {
    let bytes = &mut bytes;
    if bytes.try_get_u32().ok()? != COOKIE {
        return None;
    }
    let length = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
    let (offset, digits) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
    let lowest = bytes.try_get_u64().ok()?;
    // The histogram resizes itself, so the highest value is not needed.
    let (_, ratio) = (bytes.try_get_u64().ok()?, bytes.try_get_u64().ok()?);
    let is_known = (offset, digits, lowest, ratio) == (0, u32::from(DIGITS), 1, 1f64.to_bits());
    let mut counts = bytes.get(..length).filter(|_| is_known)?;
    let (mut found, mut index) = (Vec::with_capacity(length / 2), 0u64);
    while !counts.is_empty() {
        let number = number(&mut counts)?;
        if number < 0 {
            index = index.checked_add(number.unsigned_abs())?;
            continue;
        }
        if index >= COUNTS_MAX {
            return None;
        }
        if number > 0 {
            found.push((value(index), number.unsigned_abs()));
        }
        index += 1;
    }
    Some(found)
}

/// Reads the next number.
fn number(bytes: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0;
    for place in 0..9 {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        if place == 8 {
            zigzag |= u64::from(*byte) << 56;
            break;
        }
        zigzag |= u64::from(byte & 0x7f) << (7 * place);
        if byte & 0x80 == 0 {
            break;
        }
    }
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

/// The lowest value that is counted at an index.
fn value(index: u64) -> u64 {
    // The first two blocks of counts have one count per value. In each later block, a count covers twice as many
    // values as in the block before.
    match (index >> COUNTS).checked_sub(1) {
        None => index,
        Some(doubled) => ((index & ((1 << COUNTS) - 1)) | (1 << COUNTS)) << doubled,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use hdrhistogram::{
        Histogram,
        serialization::{Deserializer, Serializer as _, V2Serializer},
    };
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn packed(values: &[(u64, u64)]) -> Vec<u8> {
        let mut histogram = Histogram::<u64>::new(DIGITS).unwrap();
        for (value, count) in values {
            histogram.record_n(*value, *count).unwrap();
        }
        let mut bytes = Vec::new();
        V2Serializer::new().serialize(&histogram, &mut bytes).unwrap();
        bytes
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_encoding_matches_the_histogram_library(
            values in prop::collection::vec((any::<u64>(), 0..63u32, 0..40u32), 0..300),
        ) {
            let scale = |of: u64, down: u32, most: u32| ((of >> 1 >> down).max(1), (of >> 32 >> most).max(1));
            let values: Vec<_> = values.into_iter().map(|(of, down, most)| scale(of, down, most)).collect();
            let bytes = packed(&values);
            let mut library: Histogram<u64> = Deserializer::new().deserialize(&mut bytes.as_slice()).unwrap();
            library.auto(true);
            let mut ours = Histogram::<u64>::new(DIGITS).unwrap();
            for (value, count) in unpack(bytes.into()).unwrap() {
                ours.record_n(value, count).unwrap();
            }
            prop_assert_eq!((ours.len(), ours.min(), ours.max()), (library.len(), library.min(), library.max()));
            prop_assert!(ours == library);

            let mut sorted = values;
            sorted.sort_unstable();
            let read: Histogram<u64> = Deserializer::new().deserialize(&mut &pack(sorted.into_iter())[..]).unwrap();
            let recorded = |histogram: &Histogram<u64>| -> Vec<(u64, u64)> {
                histogram.iter_recorded().map(|step| (step.value_iterated_to(), step.count_at_value())).collect()
            };
            prop_assert_eq!(recorded(&read), recorded(&library));
        }

        #[test]
        fn unpack_survives_damaged_bytes(
            place in any::<prop::sample::Index>(), byte in any::<u8>(), end in any::<prop::sample::Index>(),
        ) {
            let mut bytes = packed(&[(3, 5), (70_000, 1), (61_000_000, 1_000_000)]);
            let whole = bytes.len();
            let place = place.index(whole);
            bytes[place] = byte;
            bytes.truncate(end.index(whole) + 1);
            let is_cut = bytes.len() < whole;
            let unpacked = unpack(bytes.into());
            prop_assert!(unpacked.is_none() || !is_cut || (4..8).contains(&place), "{unpacked:?}");
        }
    }
}
