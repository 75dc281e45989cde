//! The result of the last scheduled verification of a series, which its store keeps.

use futures_util::TryStreamExt as _;
use object_store::{ObjectMeta, ObjectStoreExt as _, path::Path as Key};
use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, Store, bucket::is_protected};

impl Store {
    /// The result of the last scheduled verification of a series. One that cannot be parsed counts as none, so that
    /// the next verification replaces it.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn verification<T: DeserializeOwned>(&self, series: &str) -> Result<Option<T>, Error> {
        let objects = self.bucket.objects();
        let mut read = match objects.get(&usual_key(series)).await {
            Ok(read) => read,
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let last = self.further_results(series).await?.into_iter().max_by(|a, b| a.location.cmp(&b.location));
        if let Some(last) = last.filter(|last| last.last_modified >= read.meta.last_modified) {
            read = objects.get(&last.location).await?;
        }
        Ok(serde_json::from_slice(&read.bytes().await?).ok())
    }

    /// Records the result of the scheduled verification of a series.
    ///
    /// # Errors
    ///
    /// A store operation fails.
    pub async fn set_verification(&self, series: &str, result: &impl Serialize) -> Result<(), Error> {
        let key = usual_key(series);
        let bytes = serde_json::to_vec_pretty(result)
            .map_err(|error| Error::Damaged { path: key.to_string(), reason: error.to_string() })?;
        match self.bucket.put(&key, bytes.clone().into()).await {
            Err(error) if is_protected(&error) => {
                let number = self.further_results(series).await?.len();
                let key = Key::from(format!("verified/{series}/{number:08}.json"));
                Ok(self.bucket.put(&key, bytes.into()).await?)
            }
            written => Ok(written?),
        }
    }

    /// Those that were written while a lock kept the usual object from being replaced.
    async fn further_results(&self, series: &str) -> Result<Vec<ObjectMeta>, Error> {
        let listed = self.bucket.objects().list(Some(&Key::from(format!("verified/{series}"))));
        Ok(listed.try_collect().await?)
    }
}

fn usual_key(series: &str) -> Key {
    Key::from(format!("verified/{series}.json"))
}
