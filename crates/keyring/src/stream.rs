//! Files too large to seal at once: a sequence of frames, each `length u32 | sealed value`.
//!
//! As in the STREAM construction of Hoang, Reyhanitabar, Rogaway and Vizár, a frame is bound to its number and to
//! whether it is the last. So frames cannot be reordered, and a file that is cut short does not open.

use std::{
    collections::VecDeque,
    io::{self, Read},
    sync::Arc,
};

use crate::{Ring, Sealer, key_id};

/// Bytes of a file in each frame but the last.
const FRAME_BYTES: usize = 64 << 10;
/// Set in the length of the last frame.
const LAST: u32 = 1 << 31;

fn context(name: &str, number: u64, is_last: bool) -> Vec<u8> {
    [number.to_be_bytes().as_slice(), &[u8::from(is_last)], name.as_bytes()].concat()
}

/// Turns the bytes of a file into frames, which the caller writes.
#[derive(Debug)]
pub struct Writer {
    sealer: Sealer,
    name: String,
    number: u64,
    pending: Vec<u8>,
}

impl Writer {
    /// Begins a file that opens only under this name.
    #[must_use]
    pub fn new(ring: &Ring, name: &str) -> Self {
        Self { sealer: ring.sealer(), name: name.to_owned(), number: 0, pending: Vec::new() }
    }

    /// Adds bytes. Returns the frames that are complete, if any.
    #[must_use]
    pub fn push(&mut self, mut bytes: &[u8]) -> Vec<u8> {
        let mut frames = Vec::new();
        while let Some((fitting, rest)) = bytes.split_at_checked(FRAME_BYTES - self.pending.len()) {
            self.pending.extend_from_slice(fitting);
            frames.extend(self.frame(false));
            bytes = rest;
        }
        self.pending.extend_from_slice(bytes);
        frames
    }

    /// Returns the last frame.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.frame(true)
    }

    fn frame(&mut self, is_last: bool) -> Vec<u8> {
        let sealed = self.sealer.seal(&context(&self.name, self.number, is_last), &self.pending);
        self.pending.clear();
        self.number += 1;
        let len = u32::try_from(sealed.len()).expect("a frame is far below 2 GiB");
        [(if is_last { len | LAST } else { len }).to_be_bytes().as_slice(), &sealed].concat()
    }
}

/// The bytes of a file of frames, a frame at a time. It ends after its first error.
#[derive(Debug)]
pub struct Reader<R> {
    /// `None` after the last frame.
    source: Option<R>,
    ring: Arc<Ring>,
    name: String,
    number: u64,
}

impl<R: Read> Reader<R> {
    /// Reads a file that was written under this name.
    pub fn new(ring: Arc<Ring>, name: &str, source: R) -> Self {
        Self { source: Some(source), ring, name: name.to_owned(), number: 0 }
    }

    fn frame(&mut self, mut source: R) -> io::Result<Vec<u8>> {
        let mut header = [0; 4];
        source.read_exact(&mut header)?;
        let header = u32::from_be_bytes(header);
        let (len, is_last) = ((header & !LAST) as usize, (header & LAST) != 0);
        let mut sealed = vec![0; len.min(2 * FRAME_BYTES)];
        source.read_exact(&mut sealed)?;
        if key_id(&sealed).is_none() {
            return Err(io::Error::other("it is not encrypted"));
        }
        let bytes = self.ring.open(&context(&self.name, self.number, is_last), &sealed);
        let bytes = bytes.map_err(io::Error::other)?.into_owned();
        if is_last && source.read(&mut [0])? > 0 {
            return Err(io::Error::other("the file goes on after its last frame"));
        }
        self.number += 1;
        self.source = (!is_last).then_some(source);
        Ok(bytes)
    }
}

impl Reader<VecDeque<u8>> {
    /// Adds bytes of a file that arrives piece by piece, and returns what is certain to be complete. Once the file has
    /// ended, iterating gives the rest.
    ///
    /// # Errors
    ///
    /// A frame does not open.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let source = self.source.as_mut().ok_or_else(|| io::Error::other("the file has ended"))?;
        source.extend(bytes);
        let mut opened = Vec::new();
        while self.source.as_ref().is_some_and(|source| source.len() > 4 + 2 * FRAME_BYTES) {
            opened.extend(self.next().transpose()?.unwrap_or_default());
        }
        Ok(opened)
    }
}

impl<R: Read> Iterator for Reader<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let source = self.source.take()?;
        let frame = self.frame(source);
        Some(
            frame.map_err(|error| io::Error::other(format!("{}, frame {}: {error}", self.name, self.number))),
        )
    }
}
