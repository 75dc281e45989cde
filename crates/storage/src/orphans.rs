//! Encrypted files of orphans. Their directory outlasts the state, so it has a ring of its own.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

use keyring::{Ring, stream};

use crate::{Error, directory::sync_directory, rewrite::files};

/// Bytes read at a time.
const READ_BYTES: usize = 256 << 10;

/// The encrypted file that takes the place of an [`orphans_file`](crate::orphans_file), and the name of its stream.
#[must_use]
pub fn sealed_orphans(plain: &Path) -> (PathBuf, String) {
    (
        plain.with_added_extension("sealed"),
        plain.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    )
}

/// Replaces the plain files of a directory of orphans with encrypted ones. If this is interrupted, it can be repeated.
///
/// # Errors
///
/// A file cannot be read, written or removed.
pub fn seal_orphans(directory: &Path, ring: &Ring) -> Result<(), Error> {
    for plain in files(directory, "jsonl")? {
        let (sealed, name) = sealed_orphans(&plain);
        let temporary = sealed.with_added_extension("new");
        copy(&plain, stream::Writer::new(ring, &name), &temporary).map_err(Error::io(&plain))?;
        fs::rename(&temporary, &sealed).map_err(Error::io(&sealed))?;
        sync_directory(directory)?;
        fs::remove_file(&plain).map_err(Error::io(&plain))?;
    }
    Ok(())
}

fn copy(from: &Path, mut frames: stream::Writer, to: &Path) -> io::Result<()> {
    let (mut from, mut to, mut buffer) = (File::open(from)?, File::create(to)?, vec![0; READ_BYTES]);
    loop {
        let len = from.read(&mut buffer)?;
        if len == 0 {
            to.write_all(&frames.finish())?;
            return to.sync_all();
        }
        to.write_all(&frames.push(&buffer[..len]))?;
    }
}
