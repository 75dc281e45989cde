//! Backups and the archive in an imitation of S3, on loopback, that has a lock or knows no checksums.

use std::{collections::BTreeMap, sync::Arc};

use axum::http::{HeaderMap, Method, StatusCode, Uri};
use ids::{Digest, RegionId, SessionId, ShardId};
use object_store::aws::AmazonS3Builder;
use parking_lot::Mutex;

use super::{CLUSTER, Parts, backup_id, full, manifest};
use crate::{Store, Throttle, archive::Archive, create, keep_newest};

#[derive(Default)]
struct Imitation {
    /// Whether uploads need a checksum, as under S3's Object Lock. Otherwise they must have none.
    needs_checksums: bool,
    /// Whether objects can be neither deleted nor replaced.
    is_retained: bool,
    objects: BTreeMap<String, Vec<u8>>,
    parts: BTreeMap<(String, String), Vec<u8>>,
}

type Answer = (u16, Vec<u8>);

fn refusal(status: u16, message: &str) -> Answer {
    (status, format!("<Error><Code>Refused</Code><Message>{message}</Message></Error>").into())
}

impl Imitation {
    async fn start(needs_checksums: bool, is_retained: bool) -> (Arc<Mutex<Self>>, impl Fn() -> Store) {
        let state = Arc::new(Mutex::new(Self { needs_checksums, is_retained, ..Self::default() }));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (url, served) = (format!("http://{}", listener.local_addr().unwrap()), Arc::clone(&state));
        let handler = move |method: Method, uri: Uri, headers: HeaderMap, body: bytes::Bytes| {
            let (status, body) = served.lock().answer(&method, &uri, &headers, body.to_vec());
            std::future::ready((StatusCode::from_u16(status).unwrap(), [("etag", "\"e\"")], body))
        };
        let routes = axum::Router::new().fallback(handler).layer(axum::extract::DefaultBodyLimit::disable());
        tokio::spawn(async move { axum::serve(listener, routes).await });
        let settings = AmazonS3Builder::new().with_endpoint(url).with_allow_http(true);
        let settings = settings.with_access_key_id("made-up").with_secret_access_key("made-up-too");
        (state, move || Store::in_bucket(settings.clone(), "bucket", "").unwrap())
    }

    fn answer(&mut self, method: &Method, uri: &Uri, headers: &HeaderMap, body: Vec<u8>) -> Answer {
        let decode = |text: &str| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
        let parameter = |name: &str| {
            let mut pairs = uri.query()?.split('&');
            pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(decode)
        };
        let key = decode(uri.path().trim_start_matches("/bucket").trim_start_matches('/'));
        let has_checksum = headers.keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
        let is_kept = self.is_retained && self.objects.contains_key(&key);
        match method.as_str() {
            _ if has_checksum && !self.needs_checksums => refusal(501, "Not implemented"),
            "PUT" if self.needs_checksums && !has_checksum => {
                refusal(400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
            }
            "GET" if key.is_empty() => {
                self.list(&parameter("prefix").unwrap(), parameter("delimiter").is_some())
            }
            "GET" => {
                self.objects.get(&key).map_or_else(|| refusal(404, "Missing"), |found| (200, found.clone()))
            }
            "DELETE" if parameter("uploadId").is_some() => (204, Vec::new()),
            _ if is_kept => refusal(403, "The object is subject to a retention policy"),
            "DELETE" => {
                self.objects.remove(&key);
                (204, Vec::new())
            }
            "PUT" => {
                match parameter("partNumber") {
                    Some(number) => self.parts.insert((key, number), body),
                    None => self.objects.insert(key, body),
                };
                (200, Vec::new())
            }
            _ if parameter("uploadId").is_none() => {
                (200, b"<Result><UploadId>u</UploadId></Result>".to_vec())
            }
            _ => {
                let parts = self.parts.extract_if(.., |(of, _), _| *of == key);
                let whole = parts.flat_map(|(_, part)| part).collect();
                self.objects.insert(key, whole);
                (200, b"<Result><ETag>e</ETag></Result>".to_vec())
            }
        }
    }

    fn list(&self, prefix: &str, has_delimiter: bool) -> Answer {
        let entry = |(key, bytes): (&String, &Vec<u8>)| {
            Some(match key.strip_prefix(prefix)?.split_once('/').filter(|_| has_delimiter) {
                Some((name, _)) => {
                    format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                None => {
                    let time = "<LastModified>2030-01-01T00:00:00Z</LastModified>";
                    format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", bytes.len())
                }
            })
        };
        let mut entries: Vec<String> = self.objects.iter().filter_map(entry).collect();
        entries.dedup();
        (200, format!("<ListBucketResult>{}</ListBucketResult>", entries.concat()).into())
    }
}

async fn back_up(store: &Store, id: &str, table: &str) {
    let files = [(table, true), ("CURRENT", false)];
    create(store, &Parts, manifest(id, &files), &Throttle::new(1 << 30)).await.unwrap();
}

#[tokio::test]
async fn checksums_are_sent_only_to_a_store_that_asks_for_them() {
    for needs_checksums in [true, false] {
        let (_, open) = Imitation::start(needs_checksums, false).await;
        open().check_writable().await.unwrap();
        back_up(&open(), "1", "1.sst").await;
        back_up(&open(), "2", "2.sst").await;
        assert_eq!(keep_newest(&open(), CLUSTER, 1).await.unwrap(), [backup_id("1")]);
        assert_eq!(super::paths(&open()).await, ["backups/2/CURRENT", "files/d/2.sst"].map(full));
    }
}

#[tokio::test]
async fn backups_go_on_under_a_retention_and_are_deleted_after_it() {
    let (imitation, open) = Imitation::start(true, true).await;
    let store = open();
    store.check_writable().await.unwrap();
    back_up(&store, "1", "1.sst").await;
    // As if a backup had failed after its first file.
    imitation.lock().objects.insert(full("files/d/2.sst"), vec![7; 2_000]);
    back_up(&store, "2", "2.sst").await;
    assert!(keep_newest(&store, CLUSTER, 1).await.unwrap().is_empty());
    assert_eq!(store.manifests().await.unwrap().len(), 2);
    for result in 1..=3_u8 {
        store.set_verification(CLUSTER, &result).await.unwrap();
        assert_eq!(store.verification::<u8>(CLUSTER).await.unwrap(), Some(result));
    }

    imitation.lock().is_retained = false;
    assert_eq!(keep_newest(&store, CLUSTER, 1).await.unwrap(), [backup_id("1")]);
    assert_eq!(super::paths(&store).await, ["backups/2/CURRENT", "files/d/2.sst"].map(full));

    imitation.lock().is_retained = true;
    imitation.lock().objects.insert(full("files/d/3.sst"), vec![8; 2_000]);
    let other = create(&store, &Parts, manifest("3", &[("3.sst", true)]), &Throttle::new(1 << 30)).await;
    assert!(
        other.unwrap_err().to_string().contains("retention policy"),
        "another file passed for the new one"
    );
}

#[tokio::test]
async fn sessions_are_archived_under_a_lock_and_may_be_archived_again() {
    let (_, open) = Imitation::start(true, true).await;
    let large: Vec<u8> = (0..6 << 20).map(|_| rand::random()).collect();
    for (number, text) in [(1, &b"small"[..]), (2, &large[..])] {
        let id = SessionId::new(RegionId(1), ShardId(2), number);
        let archive = Archive::in_store(&open(), "s3://bucket");
        let write = async || {
            let mut file = archive.create("shop", id, Digest([1; 32])).await?;
            file.write(text).await?;
            file.finish().await
        };
        // Parts cannot be sent again, so the first large file only teaches that checksums are needed.
        assert_eq!(write().await.is_ok(), number == 1);
        write().await.unwrap();
        write().await.unwrap();
        let (mut file, mut read) = (archive.get("shop", id).await.unwrap().unwrap(), Vec::new());
        while let Some(piece) = file.next_piece().await.unwrap() {
            read.extend(piece);
        }
        assert!(read == text);
    }
}
