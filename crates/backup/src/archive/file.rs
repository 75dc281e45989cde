//! Writes and reads a file of the archive piece by piece, so that its size does not matter.

use std::{
    fmt,
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use flate2::{
    Compression, GzBuilder,
    write::{GzDecoder, GzEncoder},
};
use futures_util::{TryStreamExt as _, stream::BoxStream};
use object_store::{ObjectStore, ObjectStoreExt as _, WriteMultipart, path::Path as Key};
use sha2::{Digest as _, Sha256};

use super::Error;

/// How long the store may take for one operation.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Compressed size from which a file is uploaded in parts. S3 takes no smaller ones.
const PART_BYTES: usize = 5 << 20;
/// No header of a file is longer.
const HEADER_BYTES_MAX: usize = 128;

type Pieces = BoxStream<'static, object_store::Result<Bytes>>;

/// A file that is being written. Nobody sees it before [`Writer::finish`].
pub struct Writer {
    objects: Arc<dyn ObjectStore>,
    key: Key,
    encoder: GzEncoder<Vec<u8>>,
    /// Set once the file has outgrown one request.
    upload: Option<WriteMultipart>,
    sha256: Sha256,
}

impl Writer {
    pub(super) fn new(objects: Arc<dyn ObjectStore>, key: Key, head: &str) -> Self {
        // The fastest level, because a node compresses on the threads that answer its clients.
        let encoder = GzBuilder::new().comment(head.as_bytes()).write(Vec::new(), Compression::fast());
        Self { objects, key, encoder, upload: None, sha256: Sha256::new() }
    }

    /// Appends text.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn write(&mut self, text: &[u8]) -> Result<(), Error> {
        self.encoder.write_all(text).map_err(|error| damaged(&self.key, &error))?;
        if self.encoder.get_ref().len() < PART_BYTES {
            return Ok(());
        }
        let part = std::mem::take(self.encoder.get_mut());
        self.sha256.update(&part);
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => WriteMultipart::new(in_time(self.objects.put_multipart(&self.key)).await?),
        };
        let upload = self.upload.insert(upload);
        in_time(upload.wait_for_capacity(1)).await?;
        upload.put(part.into());
        Ok(())
    }

    /// Makes the file durable, and reads it back.
    ///
    /// # Errors
    ///
    /// A store operation fails, or the file reads back differently.
    pub async fn finish(self) -> Result<(), Error> {
        let Self { objects, key, encoder, upload, mut sha256 } = self;
        let rest = Bytes::from(encoder.finish().map_err(|error| damaged(&key, &error))?);
        sha256.update(&rest);
        match upload {
            Some(mut upload) => {
                upload.put(rest);
                in_time(upload.finish()).await?
            }
            None => in_time(objects.put(&key, rest.into())).await?,
        };
        let mut stored = Sha256::new();
        if let Some(mut pieces) = open(&*objects, &key).await? {
            while let Some(piece) = in_time(pieces.try_next()).await? {
                stored.update(&piece);
            }
        }
        if stored.finalize() == sha256.finalize() {
            return Ok(());
        }
        Err(damaged(&key, &io::Error::other("it does not read back as it was written")))
    }

    /// Gives the file up, and removes the parts that the store has of it.
    pub async fn abort(self) {
        if let Some(upload) = self.upload {
            // If this fails, the parts are left over, and still invisible.
            let _ = in_time(upload.abort()).await;
        }
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").field("key", &self.key).finish_non_exhaustive()
    }
}

/// A file that is being read.
pub struct Reader {
    key: Key,
    pieces: Pieces,
    /// `None` after the end.
    decoder: Option<GzDecoder<Vec<u8>>>,
}

impl Reader {
    /// `None` if there is no such file.
    pub(super) async fn open(objects: &dyn ObjectStore, key: Key) -> Result<Option<Self>, Error> {
        let pieces = open(objects, &key).await?;
        Ok(pieces.map(|pieces| Self { key, pieces, decoder: Some(GzDecoder::new(Vec::new())) }))
    }

    /// The next piece of text, which may be empty or end within a character; `None` at the end.
    ///
    /// # Errors
    ///
    /// A store operation fails, or the file is damaged. Only its end shows whether its checksum is right.
    pub async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(mut decoder) = self.decoder.take() else { return Ok(None) };
        let Some(piece) = in_time(self.pieces.try_next()).await? else {
            return decoder.finish().map(Some).map_err(|error| damaged(&self.key, &error));
        };
        decoder.write_all(&piece).map_err(|error| damaged(&self.key, &error))?;
        Ok(Some(std::mem::take(self.decoder.insert(decoder).get_mut())))
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("key", &self.key).finish_non_exhaustive()
    }
}

/// The history that a file has; `None` if the file is missing or its header is damaged.
pub(super) async fn read_head(objects: &dyn ObjectStore, key: &Key) -> Result<Option<Vec<u8>>, Error> {
    let Some(mut pieces) = open(objects, key).await? else { return Ok(None) };
    let mut start = Vec::new();
    while start.len() < HEADER_BYTES_MAX
        && let Some(piece) = in_time(pieces.try_next()).await?
    {
        start.extend_from_slice(&piece);
    }
    let decoder = flate2::bufread::GzDecoder::new(&start[..]);
    Ok(decoder.header().and_then(|header| header.comment()).map(<[u8]>::to_vec))
}

async fn open(objects: &dyn ObjectStore, key: &Key) -> Result<Option<Pieces>, Error> {
    match in_time(objects.get(key)).await {
        Ok(found) => Ok(Some(found.into_stream())),
        Err(Error::Store(object_store::Error::NotFound { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn in_time<T>(operation: impl Future<Output = object_store::Result<T>>) -> Result<T, Error> {
    let answer = tokio::time::timeout(STORE_TIMEOUT, operation).await;
    answer.map_err(|_| Error::Silent(STORE_TIMEOUT))?.map_err(Error::Store)
}

fn damaged(key: &Key, error: &io::Error) -> Error {
    Error::Damaged { path: key.to_string(), reason: error.to_string() }
}
