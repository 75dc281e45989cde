//! Wrapped keys, and the files in which a directory keeps its own.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown},
    path::Path,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::Error;

/// The two files with the ring of a directory. They are equal, since losing the ring loses all data.
pub const RING_FILES: [&str; 2] = ["keys.json", "keys.copy.json"];

/// A secret that a master key has wrapped. It may be stored anywhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    /// Id of the master key, by which an operator can find it.
    pub master: String,
    /// What the master key has made of the secret.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    pub bytes: Vec<u8>,
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)
}

impl Wrapped {
    /// Whether a directory has a ring.
    #[must_use]
    pub fn is_in(directory: &Path) -> bool {
        RING_FILES.iter().any(|name| directory.join(name).exists())
    }

    /// Reads one file; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// It cannot be read, or holds something else.
    pub fn read(path: &Path) -> Result<Option<Self>, Error> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(Error::io(path))?,
        };
        let damaged =
            |error: serde_json::Error| Error::Damaged { path: path.to_owned(), reason: error.to_string() };
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Makes this the ring of a directory. Durable when it returns.
    ///
    /// # Errors
    ///
    /// A write fails. Each file is then as it was, or new.
    pub fn save(&self, directory: &Path) -> Result<(), Error> {
        let json = serde_json::to_vec_pretty(self).map_err(|error| Error::io(directory)(error.into()))?;
        // The copy first: it stands in for the other file, and must not lack a key that that one has.
        RING_FILES.iter().rev().try_for_each(|name| replace(&directory.join(name), &json))
    }
}

/// Replaces a file atomically and durably. It keeps its owner and mode, and a new one is private.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let temporary = path.with_added_extension("new");
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let write = || -> io::Result<()> {
        // One that is left over may have other permissions.
        let _ = fs::remove_file(&temporary);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        if let Ok(before) = fs::metadata(path) {
            // An administrator adds keys to a file that the node has to read. Others may not give a file away.
            let _ = fchown(&file, Some(before.uid()), Some(before.gid()));
            file.set_permissions(before.permissions())?;
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
    };
    write().map_err(Error::io(path))
}
