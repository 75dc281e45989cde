//! Envelope around everything that is stored or exchanged between versions: `magic u16 | format version u8 | kind
//! u8 | crc32c u32 | body`, numbers big-endian. The checksum covers version, kind and body, so that a body is
//! never read as one of another kind.

use bytes::Bytes;

/// First two bytes of every record.
pub const MAGIC: u16 = 0x6f72;
/// Format that this build writes, and the newest that it reads.
pub const FORMAT_VERSION: u8 = 1;
/// Length of the header in bytes.
pub const HEADER_LEN: usize = 8;

/// Kind of a body. Numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// An entry of the Raft log.
    RaftEntry = 1,
    /// A vote.
    Vote = 2,
    /// A log id, such as the last one committed or purged.
    LogId = 3,
    /// A row of the state database.
    Row = 4,
    /// How far a state database has applied the log.
    Applied = 5,
    /// Identity stored in a node's data directory.
    NodeIdentity = 6,
    /// A command on its way to the leader of its shard.
    Command = 7,
    /// An outcome on its way to the requester.
    Outcome = 8,
    /// Measurements of a node over a period of time.
    Measured = 9,
    /// Exported history of a session.
    History = 10,
    /// Head of a history that is exported in parts.
    HistoryHead = 11,
    /// A part of such a history.
    HistoryPart = 12,
}

/// Why bytes are not a valid record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are shorter than a header or do not begin with the magic number.
    #[error("not an Orchestra record ({0} bytes)")]
    Foreign(usize),
    /// The record was written by a newer version.
    #[error(
        "record format {found} is newer than {FORMAT_VERSION}, the newest supported format: upgrade this node"
    )]
    Newer {
        /// The format found.
        found: u8,
    },
    /// The checksum does not match: the bytes changed since they were written.
    #[error("checksum mismatch: stored {stored:08x}, computed {computed:08x}")]
    Corrupt {
        /// Checksum in the header.
        stored: u32,
        /// Checksum of the actual content.
        computed: u32,
    },
    /// The record is of another kind.
    #[error("record has kind {found}, expected {expected}")]
    Kind {
        /// The kind found.
        found: u8,
        /// The kind expected.
        expected: u8,
    },
    /// The body does not decode.
    #[error("invalid record body: {0}")]
    Body(String),
}

fn checksum(version: u8, kind: u8, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&[version, kind]), body)
}

/// Wraps a message in an envelope.
pub fn seal(kind: Kind, body: &impl prost::Message) -> Bytes {
    let mut bytes = Vec::with_capacity(HEADER_LEN + body.encoded_len());
    append(&mut bytes, kind, body);
    bytes.into()
}

/// Like [`seal`], at the end of a buffer.
pub fn append(out: &mut Vec<u8>, kind: Kind, body: &impl prost::Message) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_LEN]);
    // A `Vec` grows as needed, so encoding into it cannot fail.
    let _ = body.encode(out);
    let bytes = &mut out[start..];
    let crc = checksum(FORMAT_VERSION, kind as u8, &bytes[HEADER_LEN..]);
    bytes[..2].copy_from_slice(&MAGIC.to_be_bytes());
    bytes[2] = FORMAT_VERSION;
    bytes[3] = kind as u8;
    bytes[4..HEADER_LEN].copy_from_slice(&crc.to_be_bytes());
}

/// Checks an envelope and returns its body.
///
/// # Errors
///
/// The bytes are foreign, newer, corrupt or of another kind.
pub fn open(kind: Kind, bytes: &[u8]) -> Result<&[u8], Error> {
    let Some((header, body)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Err(Error::Foreign(bytes.len()));
    };
    let [m0, m1, version, found, c0, c1, c2, c3] = *header;
    if u16::from_be_bytes([m0, m1]) != MAGIC {
        return Err(Error::Foreign(bytes.len()));
    }
    if version > FORMAT_VERSION {
        return Err(Error::Newer { found: version });
    }
    let (stored, computed) = (u32::from_be_bytes([c0, c1, c2, c3]), checksum(version, found, body));
    if stored != computed {
        return Err(Error::Corrupt { stored, computed });
    }
    if found != kind as u8 {
        return Err(Error::Kind { found, expected: kind as u8 });
    }
    Ok(body)
}

/// Checks an envelope and decodes its body.
///
/// # Errors
///
/// Those of [`open`], or the body does not decode.
pub fn unseal<M: prost::Message + Default>(kind: Kind, bytes: &[u8]) -> Result<M, Error> {
    M::decode(open(kind, bytes)?).map_err(|error| Error::Body(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage;

    #[test]
    fn envelope_encoding_is_stable() {
        let vote = storage::Vote { term: 3, node: 1, committed: true };
        let bytes = seal(Kind::Vote, &vote);
        assert_eq!(&bytes[..], b"\x6f\x72\x01\x02\x21\xb8\xac\xaf\x08\x03\x10\x01\x18\x01", "{bytes:02x?}");
        assert_eq!(unseal::<storage::Vote>(Kind::Vote, &bytes), Ok(vote));
    }

    #[test]
    fn invalid_envelopes_are_rejected() {
        let bytes = seal(Kind::Vote, &storage::Vote::default()).to_vec();
        assert_eq!(open(Kind::Vote, b"short"), Err(Error::Foreign(5)));
        assert_eq!(open(Kind::Vote, b"something else"), Err(Error::Foreign(14)));
        assert_eq!(open(Kind::LogId, &bytes), Err(Error::Kind { found: 2, expected: 3 }));
        let mut newer = bytes.clone();
        newer[2] = 9;
        assert_eq!(open(Kind::Vote, &newer), Err(Error::Newer { found: 9 }));
        let vote = seal(Kind::Vote, &storage::Vote { term: 3, node: 1, committed: true }).to_vec();
        for byte in 3..vote.len() {
            let mut flipped = vote.clone();
            flipped[byte] ^= 1;
            assert!(matches!(open(Kind::Vote, &flipped), Err(Error::Corrupt { .. })), "byte {byte}");
        }
    }
}
