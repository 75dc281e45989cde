//! Master keys in a file: one on each line, as 32 bytes in base64. The first is the current one.
//!
//! The file is read at every use, so a key can be added while a node runs.

use std::{fs::File, io::Read as _, path::PathBuf};

use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::future::BoxFuture;
use zeroize::Zeroizing;

use crate::{Error, KEY_LEN, Key, Master, Secret, Wrapped, new_secret, wrapped::replace};

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: usize = 64 << 10;
/// What wrapped keys are bound to.
const CONTEXT: &[u8] = b"orchestra wrapped keys";

/// A file with master keys.
#[derive(Debug)]
pub struct MasterFile {
    name: String,
    path: PathBuf,
}

/// Names a key without revealing anything about it.
fn id_of(secret: &[u8; KEY_LEN]) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"orchestra master key id");
    let number = tag.as_ref()[..8].iter().fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
    format!("key-{number:016x}")
}

impl MasterFile {
    /// The file at a path, which need not exist.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self { name: format!("file:{}", path.display()), path }
    }

    /// Puts a new key before those that the file has, or creates a file that only its owner can read.
    /// Returns the id of the key.
    ///
    /// # Errors
    ///
    /// The file holds anything but keys, or cannot be written.
    pub fn add_key(&self) -> Result<String, Error> {
        let mut former = Zeroizing::default();
        if self.path.exists() {
            self.keys()?;
            former = self.text()?;
        }
        let secret = new_secret();
        let (id, line) = (id_of(&secret), Zeroizing::new(STANDARD.encode(secret.as_slice())));
        let text = Zeroizing::new(["# ", id.as_str(), "\n", line.as_str(), "\n", former.as_str()].concat());
        replace(&self.path, text.as_bytes())?;
        Ok(id)
    }

    fn failure(&self, reason: impl ToString) -> Error {
        Error::Master { name: self.name.clone(), reason: reason.to_string() }
    }

    fn text(&self) -> Result<Zeroizing<String>, Error> {
        // With room for all of it, so that growing leaves no copy behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
        let read = File::open(&self.path)
            .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        if read.map_err(|error| self.failure(error))? > FILE_BYTES_MAX {
            return Err(self.failure("the file is larger than 64 KiB, so it is not a file of keys"));
        }
        textfile::normalize(&mut bytes).map_err(|error| self.failure(error))?;
        // A comment may have any encoding. Raw bytes instead of base64 are refused with their line.
        Ok(Zeroizing::new(String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// At least one key, each with its id.
    fn keys(&self) -> Result<Vec<(String, Key)>, Error> {
        let (text, mut keys) = (self.text()?, Vec::new());
        let advice = "make one with `orchestra keys generate FILE`";
        for (number, line) in (1_u32..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let bytes = Zeroizing::new(STANDARD.decode(line).unwrap_or_default());
            let Ok(secret) = <&[u8; KEY_LEN]>::try_from(bytes.as_slice()) else {
                return Err(
                    self.failure(format!("line {number} is not a key of 32 bytes in base64: {advice}"))
                );
            };
            keys.push((id_of(secret), Key::new(0, secret)));
        }
        if keys.is_empty() { Err(self.failure(format!("the file has no key: {advice}"))) } else { Ok(keys) }
    }
}

impl Master for MasterFile {
    fn name(&self) -> &str {
        &self.name
    }

    fn wrap<'a>(&'a self, secret: &'a [u8]) -> BoxFuture<'a, Result<Wrapped, Error>> {
        Box::pin(async move {
            let ((master, key), mut bytes) = (self.keys()?.swap_remove(0), Vec::new());
            key.seal_verbatim_into(CONTEXT, secret, &mut bytes);
            Ok(Wrapped { master, bytes })
        })
    }

    fn unwrap<'a>(&'a self, wrapped: &'a Wrapped) -> BoxFuture<'a, Result<Option<Secret>, Error>> {
        Box::pin(async move {
            let Some((_, key)) = self.keys()?.into_iter().find(|(id, _)| *id == wrapped.master) else {
                return Ok(None);
            };
            let secret = key.open(CONTEXT, &wrapped.bytes);
            Ok(Some(Zeroizing::new(secret.map_err(|_| self.failure("the wrapped keys are damaged"))?)))
        })
    }
}
