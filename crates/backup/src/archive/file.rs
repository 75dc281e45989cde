//! Writes and reads a file of the archive piece by piece, so that its size does not matter.

use std::{
    collections::VecDeque,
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
use keyring::stream;
use object_store::{ObjectStore, ObjectStoreExt as _, WriteMultipart, path::Path as Key};
use sha2::{Digest as _, Sha256};

use super::{
    Error,
    encryption::{self, Keys},
};
use crate::bucket::{Bucket, is_protected};

/// How long the store may take for one operation.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Compressed size from which a file is uploaded in parts. S3 takes no smaller ones.
const PART_BYTES: usize = 5 << 20;
/// The history of a file is within its first bytes.
const HEAD_BYTES_MAX: usize = 128;

type Pieces = BoxStream<'static, object_store::Result<Bytes>>;

/// A file that is being written. Nobody sees it before [`Writer::finish`].
pub struct Writer {
    bucket: Arc<Bucket>,
    keys: Arc<Keys>,
    key: Key,
    encoder: GzEncoder<Vec<u8>>,
    /// Set if the file is encrypted.
    frames: Option<stream::Writer>,
    /// The bytes of the file that are not uploaded yet.
    part: Vec<u8>,
    /// Set once the file has outgrown one request.
    upload: Option<WriteMultipart>,
    sha256: Sha256,
    /// Set once it turns out that the store has the same history already, and does not let it be replaced.
    is_kept: bool,
}

impl Writer {
    pub(super) async fn new(
        bucket: Arc<Bucket>,
        key: Key,
        head: &str,
        keys: Arc<Keys>,
    ) -> Result<Self, Error> {
        let (header, frames) = keys.begin(&key, head).await?.unzip();
        let part = header.unwrap_or_default().into_bytes();
        // The fastest level, because a node compresses on the threads that answer its clients.
        let encoder = GzBuilder::new().comment(head.as_bytes()).write(Vec::new(), Compression::fast());
        Ok(Self {
            bucket,
            keys,
            key,
            encoder,
            frames,
            part,
            upload: None,
            sha256: Sha256::new(),
            is_kept: false,
        })
    }

    /// Appends text.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn write(&mut self, text: &[u8]) -> Result<(), Error> {
        if self.is_kept {
            return Ok(());
        }
        self.encoder.write_all(text).map_err(|error| damaged(&self.key, &error))?;
        let compressed = std::mem::take(self.encoder.get_mut());
        self.part.extend(match &mut self.frames {
            Some(frames) => frames.push(&compressed),
            None => compressed,
        });
        if self.part.len() < PART_BYTES {
            return Ok(());
        }
        if let Err(error) = self.upload_part().await {
            recover(&self.bucket, &self.key, &self.keys, error).await?;
            self.is_kept = true;
        }
        Ok(())
    }

    async fn upload_part(&mut self) -> Result<(), Error> {
        let part = std::mem::take(&mut self.part);
        self.sha256.update(&part);
        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => WriteMultipart::new(in_time(self.bucket.objects().put_multipart(&self.key)).await?),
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
        if self.is_kept {
            self.abort().await;
            return Ok(());
        }
        let Self { bucket, keys, key, encoder, frames, mut part, upload, mut sha256, .. } = self;
        let compressed = encoder.finish().map_err(|error| damaged(&key, &error))?;
        part.extend(match frames {
            Some(mut frames) => [frames.push(&compressed), frames.finish()].concat(),
            None => compressed,
        });
        let rest = Bytes::from(part);
        sha256.update(&rest);
        let written = match upload {
            Some(mut upload) => {
                upload.put(rest);
                in_time(upload.finish()).await.map(drop)
            }
            None => in_time(bucket.put(&key, rest.into())).await,
        };
        if let Err(error) = written {
            return recover(&bucket, &key, &keys, error).await;
        }
        let mut stored = Sha256::new();
        if let Some(mut pieces) = open(bucket.objects(), &key).await? {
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

/// Succeeds if an upload has failed because a lock keeps an earlier file, and that can be read to its end. It has the
/// same history, or its name would not have been chosen.
async fn recover(bucket: &Bucket, key: &Key, keys: &Keys, error: Error) -> Result<(), Error> {
    // If the store has asked for checksums, the next attempt has them.
    if !matches!(&error, Error::Store(cause) if !bucket.learn(cause) && is_protected(cause)) {
        return Err(error);
    }
    let Ok(Some(mut file)) = Reader::open(bucket.objects(), key.clone()).await else { return Err(error) };
    file.unlock(keys).await?;
    while file.next_piece().await?.is_some() {}
    Ok(())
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
    /// Bytes that were read together with the header.
    start: Option<Bytes>,
    /// Set if the file is encrypted.
    frames: Option<stream::Reader<VecDeque<u8>>>,
    /// `None` after the end.
    decoder: Option<GzDecoder<Vec<u8>>>,
}

impl Reader {
    /// `None` if there is no such file.
    pub(super) async fn open(objects: &dyn ObjectStore, key: Key) -> Result<Option<Self>, Error> {
        let pieces = open(objects, &key).await?;
        let decoder = Some(GzDecoder::new(Vec::new()));
        Ok(pieces.map(|pieces| Self { key, pieces, start: None, frames: None, decoder }))
    }

    /// Finds out whether the file is encrypted, and unwraps its key then.
    pub(super) async fn unlock(&mut self, keys: &Keys) -> Result<(), Error> {
        let mut start = read_start(&mut self.pieces, encryption::HEADER_BYTES_MAX).await?;
        if start.starts_with(encryption::MAGIC.as_bytes()) {
            self.frames = Some(keys.open(&self.key, &mut start).await?);
        }
        self.start = Some(start.into());
        Ok(())
    }

    /// The next piece of text, which may be empty or end within a character; `None` at the end.
    ///
    /// # Errors
    ///
    /// A store operation fails, or the file is damaged. Only its end shows whether its checksum is right.
    pub async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(mut decoder) = self.decoder.take() else { return Ok(None) };
        let piece = match self.start.take() {
            Some(start) => Some(start),
            None => in_time(self.pieces.try_next()).await?,
        };
        let failed = |error: io::Error| damaged(&self.key, &error);
        let Some(mut piece) = piece else {
            for frame in self.frames.take().into_iter().flatten() {
                decoder.write_all(&frame.map_err(failed)?).map_err(failed)?;
            }
            return decoder.finish().map(Some).map_err(failed);
        };
        if let Some(frames) = &mut self.frames {
            piece = frames.push(&piece).map_err(failed)?.into();
        }
        decoder.write_all(&piece).map_err(failed)?;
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
    let start = read_start(&mut pieces, HEAD_BYTES_MAX).await?;
    if let Some(head) = encryption::head(&start) {
        return Ok(Some(head.to_vec()));
    }
    let decoder = flate2::bufread::GzDecoder::new(&start[..]);
    Ok(decoder.header().and_then(|header| header.comment()).map(<[u8]>::to_vec))
}

/// At least `len` bytes, unless the file is shorter.
async fn read_start(pieces: &mut Pieces, len: usize) -> Result<Vec<u8>, Error> {
    let mut start = Vec::new();
    while start.len() < len
        && let Some(piece) = in_time(pieces.try_next()).await?
    {
        start.extend_from_slice(&piece);
    }
    Ok(start)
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
