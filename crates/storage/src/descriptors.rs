//! The open files of the databases, which share the limit of the process with its connections.

use std::{fs::File, io, path::Path};

use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
};

use crate::Error;

/// Number of files that a flush, or the opening of a database, may need at once.
const SPARE_FILES: usize = 16;
/// Taken as the limit of a process that has none.
const UNLIMITED: u64 = 1 << 20;

/// How many tables a database keeps open: one in `divisor` of the files of the process. Others are opened when read.
pub(crate) fn open_tables_max(divisor: u64) -> i32 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(UNLIMITED);
    i32::try_from(limit / divisor).unwrap_or(i32::MAX)
}

/// Fails if the process is short of files. `RocksDB` takes no more writes once it has run into that itself.
pub(crate) fn check_spare_files(directory: &Path) -> Result<(), Error> {
    let opened: io::Result<Vec<File>> = (0..SPARE_FILES).map(|_| File::open(directory)).collect();
    match opened {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::MFILE | Errno::NFILE)) => {
            Err(Error::io(directory)(error))
        }
        _ => Ok(()),
    }
}
