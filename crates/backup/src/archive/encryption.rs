//! The encrypted form of a file of the archive: a line with its history, a line with its ring as JSON, wrapped for each
//! master key that may read it, and then the compressed session in [frames](keyring::stream).
//!
//! The ring is not that of the node, whose keys are destroyed after a rotation. Frames are bound to the path of their
//! file, so one session cannot pass for another.

use std::{collections::VecDeque, sync::Arc};

use keyring::{Masters, Ring, Wrapped, stream};
use object_store::path::Path as Key;
use tokio::sync::OnceCell;

use super::Error;
use crate::keys::unwrap_any;

/// What an encrypted file begins with. The number changes with its format.
pub(super) const MAGIC: &str = "orchestra-encrypted 1 ";
/// The two lines are never longer.
pub(super) const HEADER_BYTES_MAX: usize = 32 << 10;

/// The master keys of an archive, and the ring for new files.
#[derive(Debug, Default)]
pub(super) struct Keys {
    masters: Masters,
    recipients: Vec<Masters>,
    /// The ring and its line. A failure is kept too, so that not every file waits for a key service that is down.
    ring: OnceCell<Result<(Arc<Ring>, String), String>>,
}

impl Keys {
    pub(super) fn new(masters: Masters, recipients: Vec<Masters>) -> Self {
        Self { masters, recipients, ring: OnceCell::new() }
    }

    /// The header of a new file and the writer of its frames; `None` without a master key.
    pub(super) async fn begin(
        &self,
        key: &Key,
        head: &str,
    ) -> Result<Option<(String, stream::Writer)>, Error> {
        if self.masters.is_empty() {
            return Ok(None);
        }
        let made = self.ring.get_or_init(|| self.make_ring()).await;
        let (ring, line) = made.as_ref().map_err(|reason| Error::Key(format!("archive: {reason}")))?;
        Ok(Some((format!("{MAGIC}{head}\n{line}\n"), stream::Writer::new(ring, key.as_ref()))))
    }

    async fn make_ring(&self) -> Result<(Arc<Ring>, String), String> {
        let ring = Ring::unstored(&self.masters).await.map_err(|error| error.to_string())?;
        let mut copies = vec![ring.wrapped()];
        for recipient in &self.recipients {
            copies.push(ring.wrap_for(recipient).await.map_err(|error| error.to_string())?);
        }
        Ok((ring, serde_json::to_string(&copies).map_err(|error| error.to_string())?))
    }

    /// Takes the header off the start of an encrypted file, and returns the reader of its frames.
    pub(super) async fn open(
        &self,
        key: &Key,
        start: &mut Vec<u8>,
    ) -> Result<stream::Reader<VecDeque<u8>>, Error> {
        let (copies, len) = parse_header(start).ok_or_else(|| Error::Damaged {
            path: key.to_string(),
            reason: "its header does not have wrapped keys".to_owned(),
        })?;
        start.drain(..len);
        let ring = unwrap_any(copies, &self.masters).await;
        let ring = ring.map_err(|reason| Error::Key(format!("{key} in the archive {reason}")))?;
        Ok(stream::Reader::new(ring, key.as_ref(), VecDeque::new()))
    }
}

/// The copies of the ring, and the length of the header.
fn parse_header(start: &[u8]) -> Option<(Vec<Wrapped>, usize)> {
    let mut lines = start.split_inclusive(|byte| *byte == b'\n');
    let (first, second) = (lines.next()?, lines.next()?);
    let copies: Vec<Wrapped> = serde_json::from_slice(second).ok()?;
    (!copies.is_empty()).then_some((copies, first.len() + second.len()))
}

/// The history that the start of an encrypted file names.
pub(super) fn head(start: &[u8]) -> Option<&[u8]> {
    start.strip_prefix(MAGIC.as_bytes())?.split(|byte| *byte == b'\n').next()
}
