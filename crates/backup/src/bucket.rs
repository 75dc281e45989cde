//! The objects of a store, which may be under a lock.
//!
//! S3's Object Lock demands a checksum with every upload, which some compatible stores refuse. So checksums are sent
//! from the moment that a store asks for one. The locks of other stores refuse to delete or replace an object.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutPayload, path::Path as Key};

#[derive(Debug)]
pub(crate) struct Bucket {
    plain: Arc<dyn ObjectStore>,
    /// The same objects, through a client that sends checksums.
    checked: Option<Arc<dyn ObjectStore>>,
    needs_checksums: AtomicBool,
}

impl Bucket {
    pub(crate) fn new(plain: Arc<dyn ObjectStore>, checked: Option<Arc<dyn ObjectStore>>) -> Self {
        Self { plain, checked, needs_checksums: AtomicBool::new(false) }
    }

    /// The client that suits what is known of the store.
    pub(crate) fn objects(&self) -> &dyn ObjectStore {
        let checked = self.checked.as_deref().filter(|_| self.needs_checksums.load(Ordering::Relaxed));
        checked.unwrap_or_else(|| &*self.plain)
    }

    /// Writes an object in one request.
    pub(crate) async fn put(&self, key: &Key, bytes: PutPayload) -> Result<(), Error> {
        match self.objects().put(key, bytes.clone()).await {
            Err(error) if self.learn(&error) => self.objects().put(key, bytes).await.map(drop),
            result => result.map(drop),
        }
    }

    /// Returns whether an upload has failed for want of a checksum, which later ones then have.
    pub(crate) fn learn(&self, error: &Error) -> bool {
        let is_demand = self.checked.is_some() && mentions(error, &["content-md5", "x-amz-checksum"]);
        self.needs_checksums.fetch_or(is_demand, Ordering::Relaxed);
        is_demand
    }
}

/// Whether a store says that a lock keeps an object as it is. No code stands for that in all stores.
pub(crate) fn is_locked(error: &Error) -> bool {
    mentions(
        error,
        &["object lock", "objectlock", "retention", "worm protected", "activehold", "fileimmutable"],
    )
}

/// Whether a store will not delete or replace an object, by a lock or by a policy that serves as one.
pub(crate) fn is_protected(error: &Error) -> bool {
    matches!(error, Error::PermissionDenied { .. }) || is_locked(error)
}

/// Searches only the store's answer, because the rest of an error has names that users choose.
fn mentions(error: &Error, words: &[&str]) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.split_once("<error").is_some_and(|(_, answer)| {
        let mut reasons =
            ["<code>", "<message>"].into_iter().filter_map(|tag| answer.split_once(tag)?.1.split('<').next());
        reasons.any(|reason| words.iter().any(|word| reason.contains(word)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_locks_of_other_stores_are_known() {
        let is_lock = |code: &str, message: &str| {
            let answer = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            is_locked(&Error::Generic { store: "S3", source: answer.into() })
        };
        // Cloudflare's, Google's two, and Alibaba's.
        for code in
            ["ObjectLockedByBucketPolicy", "RetentionPolicyNotMet", "ObjectUnderActiveHold", "FileImmutable"]
        {
            assert!(is_lock(code, "No."), "{code}");
        }
        assert!(is_lock("InvalidRequest", "Object is WORM protected and cannot be overwritten"));
        assert!(!is_lock("AccessDenied", "Access Denied"));
    }
}
