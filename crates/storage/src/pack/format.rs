//! The stored form of packs and their summaries. Numbers are little-endian, and keys have no shard prefix.
//!
//! ```text
//! pack:    01 ‖ (key length u32 ‖ record length u32 ‖ key ‖ record)*
//! summary: 01 ‖ rows u32 ‖ digest u128 ‖ blob bytes u64 ‖ (hash u128 ‖ key length u32 ‖ key)*
//! ```
//!
//! Records have checksums of their own, and the digest of the shard covers the keys.

use std::ops::Range;

use ids::SessionId;

use crate::keys;

/// The first byte of both records. It differs from that of an encrypted value.
const FORMAT: u8 = 1;

/// The tables that packs add to those of the state machine. Their keys are `tag ‖ session`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    Summaries = keys::SUMMARY_TAG,
    Packs = keys::PACK_TAG,
}

impl Table {
    /// The table and the session of a key without its shard prefix.
    pub(crate) fn decode_key(key: &[u8]) -> Option<(Self, SessionId)> {
        let (&tag, id) = key.split_first()?;
        let table = [Self::Summaries, Self::Packs].into_iter().find(|table| *table as u8 == tag)?;
        Some((table, keys::decode_session(id)?))
    }

    pub(crate) fn stored_key(self, prefix: [u8; 6], id: SessionId) -> Vec<u8> {
        let mut key = Vec::with_capacity(32);
        key.extend_from_slice(&prefix);
        key.push(self as u8);
        keys::append_session(&mut key, id);
        key
    }
}

/// Encoded rows of one session.
#[derive(Debug)]
pub(crate) struct Pack {
    bytes: Vec<u8>,
    /// Where the key and the record of each row are, in key order.
    index: Vec<(Range<usize>, Range<usize>)>,
}

impl Pack {
    /// The bytes of a pack without rows.
    pub(crate) fn begin(capacity: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(FORMAT);
        bytes
    }

    /// Adds a row to the bytes of a pack. Rows may come in any order.
    pub(crate) fn append(bytes: &mut Vec<u8>, key: &[u8], record: &[u8]) {
        for part in [&length(key)[..], &length(record), key, record] {
            bytes.extend_from_slice(part);
        }
    }

    pub(crate) fn decode(bytes: Vec<u8>) -> Option<Self> {
        let (mut rest, mut index) = (bytes.strip_prefix(&[FORMAT])?, Vec::new());
        while !rest.is_empty() {
            let (key_len, record_len) = (take_length(&mut rest)?, take_length(&mut rest)?);
            let key_at = bytes.len() - rest.len();
            rest = rest.get(key_len..)?.get(record_len..)?;
            index.push((key_at..key_at + key_len, key_at + key_len..bytes.len() - rest.len()));
        }
        index.sort_by_key(|(key, _)| &bytes[key.clone()]);
        Some(Self { bytes, index })
    }

    /// The number of rows whose keys sort before `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        self.index.partition_point(|(other, _)| self.bytes[other.clone()] < *key)
    }

    /// The key and the record of the row with this rank.
    pub(crate) fn row(&self, rank: usize) -> Option<(&[u8], &[u8])> {
        let (key, record) = self.index.get(rank)?;
        Some((&self.bytes[key.clone()], &self.bytes[record.clone()]))
    }

    /// The record of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.row(self.rank(key)).filter(|(found, _)| *found == key).map(|(_, record)| record)
    }

    /// All keys and records, in key order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..).map_while(|rank| self.row(rank))
    }
}

/// All that the removal of a packed session has to know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The number of rows in the pack.
    pub(crate) rows: u32,
    /// The sum of their hashes.
    pub(crate) digest: u128,
    /// The size of the session's records that are large enough for blob files.
    pub(crate) blob_bytes: u64,
    /// The keys and hashes of the details that are not in the pack.
    pub(crate) outside: Vec<(Vec<u8>, u128)>,
}

impl Summary {
    /// The number of the session's details.
    pub(crate) fn details(&self) -> usize {
        self.rows as usize + self.outside.len()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (rows, digest, blob_bytes) =
            (self.rows.to_le_bytes(), self.digest.to_le_bytes(), self.blob_bytes.to_le_bytes());
        let mut bytes = [&[FORMAT][..], &rows, &digest, &blob_bytes].concat();
        for (key, hash) in &self.outside {
            bytes.extend_from_slice(&[&hash.to_le_bytes()[..], &length(key), key].concat());
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes.strip_prefix(&[FORMAT])?;
        let mut summary = Self {
            rows: u32::from_le_bytes(take(rest)?),
            digest: u128::from_le_bytes(take(rest)?),
            blob_bytes: u64::from_le_bytes(take(rest)?),
            outside: Vec::new(),
        };
        while !rest.is_empty() {
            let (hash, key_len) = (u128::from_le_bytes(take(rest)?), take_length(rest)?);
            summary.outside.push((rest.split_off(..key_len)?.to_vec(), hash));
        }
        Some(summary)
    }
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes()
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

fn take_length(rest: &mut &[u8]) -> Option<usize> {
    take(rest).map(|bytes| u32::from_le_bytes(bytes) as usize)
}

#[cfg(test)]
mod tests {
    use ids::{RegionId, ShardId};

    use super::*;

    const PACK: &[u8] = b"\x01\x01\0\0\0\x03\0\0\0btwo\x02\0\0\0\0\0\0\0ab";
    const SUMMARY: &[u8] = b"\x01\x02\0\0\0\x03\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
        \x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0k";

    #[test]
    fn the_stored_bytes_never_change() {
        let mut bytes = Pack::begin(0);
        Pack::append(&mut bytes, b"b", b"two");
        Pack::append(&mut bytes, b"ab", b"");
        assert_eq!(bytes, PACK);
        let pack = Pack::decode(bytes).unwrap();
        assert_eq!(pack.rows().collect::<Vec<_>>(), [(&b"ab"[..], &b""[..]), (b"b", b"two")]);
        assert_eq!([&b"a"[..], b"b", b"c"].map(|key| pack.get(key)), [None, Some(&b"two"[..]), None]);

        let summary = Summary { rows: 2, digest: 3, blob_bytes: 4, outside: vec![(b"k".to_vec(), 5)] };
        assert_eq!((&summary.encode()[..], Summary::decode(SUMMARY)), (SUMMARY, Some(summary)));

        let id = SessionId::new(RegionId(1), ShardId(2), 3);
        for (table, tag) in [(Table::Summaries, 250), (Table::Packs, 251)] {
            let key = table.stored_key([9; 6], id);
            assert_eq!(key, [&[9; 6][..], &[tag, 0, 1, 0, 2], &3u128.to_be_bytes()].concat());
            assert_eq!(Table::decode_key(&key[6..]), Some((table, id)));
        }
    }

    #[test]
    fn a_record_that_is_cut_within_a_row_is_refused() {
        let whole: Vec<_> =
            (0..PACK.len()).filter(|len| Pack::decode(PACK[..*len].to_vec()).is_some()).collect();
        assert_eq!(whole, [1, 13]);
        let whole: Vec<_> =
            (0..SUMMARY.len()).filter(|len| Summary::decode(&SUMMARY[..*len]).is_some()).collect();
        assert_eq!(whole, [29]);
    }
}
