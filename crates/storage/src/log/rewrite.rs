//! Moves the entries of all logs to the newest data key. See [`crate::rewrite`].

use std::sync::mpsc;

use keyring::KeyId;

use super::{Done, ENTRY, LogDb, Op};
use crate::{
    Census, Error, Pace, Rewrite, Work,
    rewrite::{Page, Replacement, Slice, count_pages, files, report, rewrite_pages, until_gone},
    sealing::Sealing,
};

impl LogDb {
    fn page(&self, from: &[u8], key: KeyId) -> Result<Page, Error> {
        self.with_db(|db| Page::read(db, from, &[ENTRY + 1], key))
    }

    /// Through the writer, since an entry may be truncated or purged at any other moment.
    fn replace_entries(&self, entries: Vec<Replacement>) -> Result<(), Error> {
        let (sender, written) = mpsc::channel();
        let closed = || self.inner.closed();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        self.queue.as_ref().ok_or_else(closed)?.send(Op::Replace { entries, done }).map_err(|_| closed())?;
        loop {
            match written.recv_timeout(super::RETRY_PAUSE) {
                Ok(result) => return result.map_err(Error::io(&self.inner.path)),
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(closed()),
                Err(mpsc::RecvTimeoutError::Timeout) => {}
            }
            // The writer retries for as long as the disk is full, which must not keep the node from stopping.
            if let Some(reason) = self.failing() {
                return Err(Error::io(&self.inner.path)(std::io::Error::other(reason)));
            }
        }
    }
}

impl Rewrite for LogDb {
    fn count(&self, key: KeyId, pace: Pace<'_>) -> Result<Census, Error> {
        count_pages(&[ENTRY], |from| self.page(from, key), pace)
    }

    fn rewrite(&self, key: KeyId, pace: Pace<'_>) -> Result<(), Error> {
        let reseal = |at: &[u8], old: &[u8]| -> Result<Vec<u8>, Error> {
            let (entry, mut sealing) =
                (self.inner.open(at, old.into())?, Sealing::new(self.inner.ring.as_deref()));
            Ok(sealing.entry(at, &entry).to_vec())
        };
        rewrite_pages(&[ENTRY], |from| self.page(from, key), reseal, |page| self.replace_entries(page), pace)
    }

    /// Write-ahead logs that are kept for reuse never hold plaintext: `RocksDB` reuses only those of the same process.
    fn purge(&self, pace: Pace<'_>) -> Result<(), Error> {
        self.with_db(|db| Ok(db.flush()?))?;
        let tables = files(&self.inner.path, "sst")?;
        for slice in self.with_db(Slice::all)? {
            self.with_db(|db| {
                slice.compact(db);
                Ok(())
            })?;
            report(pace, Work::Compacted(slice.bytes))?;
        }
        until_gone(tables, pace)
    }
}
