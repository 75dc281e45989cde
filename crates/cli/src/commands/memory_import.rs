//! `memory import`.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, anyhow, bail, ensure};
use api::memory::{NewRecord, WRITE, WriteBody};
use ids::Timestamp;
use machine::{Feature, limits};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    client::Client,
    json_lines::{Record, Records},
    output::{line, now, shortened, warn},
};

/// Maximum size of the records sent in one request, in bytes; a single record may have more.
const BATCH_BYTES: usize = 256 * 1024;
/// The fields that `memory export` and `memory search` write. A new record gets its own values for the last three.
const FIELDS: [&str; 8] =
    ["key", "content", "metadata", "importance", "expires_at", "version", "written_at", "score"];
/// Maximum number of unknown fields that are named in warnings.
const WARNINGS_MAX: usize = 10;

/// A record that has been checked. Its remaining life is computed only when it is sent.
#[derive(Debug, Serialize, Deserialize)]
struct Checked {
    record: NewRecord,
    expires_ms: Option<u64>,
}

/// Checks all records of a file, and then writes those that have not expired to `namespace`.
pub(super) async fn import(client: &Client, namespace: &str, file: &Path) -> anyhow::Result<()> {
    let mut unknown = BTreeSet::new();
    let records = Records::read(file, |record| {
        let names = record.as_object().into_iter().flat_map(|fields| fields.keys());
        let room = WARNINGS_MAX - unknown.len();
        unknown.extend(names.filter(|name| !FIELDS.contains(&name.as_str())).take(room).cloned());
        Ok(serde_json::to_value(check(&record)?)?)
    });
    let records = records.context("nothing was written")?;
    for name in &unknown {
        warn(&format!("{} is not imported", workflow::unknown("field", name, FIELDS.into_iter())));
    }
    let has_expiry = client.may_have(Feature::MemoryExpiry).await;
    let (mut batch, mut bytes, mut written, mut expired) = (Vec::new(), 0, 0, 0);
    for record in records {
        let Record { location, value } = record?;
        let Checked { mut record, expires_ms } = serde_json::from_value(value)?;
        let ttl_ms = expires_ms.map(|expires_ms| expires_ms.saturating_sub(now().as_millis()));
        if ttl_ms == Some(0) {
            expired += 1;
            continue;
        }
        // A node of release 0.4 refuses `expires_at`. These give the longest life that it knows.
        if !has_expiry && record.expires_at.take().is_some() {
            (record.long_term, record.reason) = (Some(true), Some(workflow::MemoryReason::UserCorrection));
            record.ttl_ms = ttl_ms.unwrap_or(0);
        }
        let size = serde_json::to_vec(&record)?.len();
        if batch.len() == limits::MEMORIES_PER_COMMAND || bytes + size > BATCH_BYTES {
            written += send(client, namespace, std::mem::take(&mut batch)).await?;
            bytes = 0;
        }
        bytes += size;
        batch.push((location, record));
    }
    written += send(client, namespace, batch).await?;
    line(format!("{written} records written, {expired} expired"));
    Ok(())
}

/// Writes records, each of which comes with its file and line.
async fn send(client: &Client, namespace: &str, batch: Vec<(String, NewRecord)>) -> anyhow::Result<usize> {
    let (locations, records): (Vec<_>, _) = batch.into_iter().unzip();
    let Some(first) = locations.first() else { return Ok(0) };
    let sent = client.call(&WRITE).path(namespace).body(&WriteBody { records }).send().await;
    sent.with_context(|| format!("{first}: the import stopped here"))?;
    Ok(locations.len())
}

/// Refuses a record that a node would refuse.
fn check(record: &Value) -> anyhow::Result<Checked> {
    let expected = |name: &str, what: &str| match record.get(name) {
        Some(found) => anyhow!("{name}: expected {what}; found {}", shortened(found)),
        None => anyhow!("{name}: missing; expected {what}"),
    };
    ensure!(record.is_object(), "expected an object with `content`; found {}", shortened(record));
    let (key, content, metadata) = (&record["key"], &record["content"], &record["metadata"]);
    let is_key = |key: &str| (1..=limits::MEMORY_KEY_BYTES_MAX).contains(&key.len());
    if !key.is_null() && !key.as_str().is_some_and(is_key) {
        return Err(expected("key", &format!("a string of 1 to {} bytes", limits::MEMORY_KEY_BYTES_MAX)));
    }
    let content = content.as_str().ok_or_else(|| expected("content", "a string"))?;
    for (name, bytes, bytes_max) in [
        ("content", content.len(), limits::MEMORY_CONTENT_BYTES_MAX),
        ("metadata", metadata.to_string().len(), limits::MEMORY_METADATA_BYTES_MAX),
    ] {
        if bytes > bytes_max {
            bail!("{name}: expected at most {bytes_max} bytes, found {bytes}");
        }
    }
    let importance = match &record["importance"] {
        Value::Null => Some(0.0),
        given => given.as_f64().filter(|importance| (0.0..=1.0).contains(importance)),
    };
    let importance = importance.ok_or_else(|| expected("importance", "a number from 0 to 1"))?;
    let expires_at = match &record["expires_at"] {
        Value::Null => None,
        given => {
            let invalid = || expected("expires_at", "a time with its offset, such as 2026-12-31T08:30:00Z");
            Some(given.as_str().and_then(parse_time).ok_or_else(invalid)?)
        }
    };
    let record = NewRecord {
        key: key.as_str().map(str::to_owned),
        content: content.to_owned(),
        metadata: (!metadata.is_null()).then(|| metadata.clone()),
        importance,
        // An export has null for never. Without the field, the namespace decides.
        expires_at: record
            .get("expires_at")
            .map(|_| expires_at.map_or_else(|| NewRecord::NEVER.into(), |at| at.to_string())),
        ..NewRecord::default()
    };
    Ok(Checked { record, expires_ms: expires_at.map(Timestamp::as_millis) })
}

/// Parses any spelling of RFC 3339. A time before 1970 becomes its beginning.
fn parse_time(text: &str) -> Option<Timestamp> {
    let mut text = text.trim().to_owned();
    // The standard allows any number of decimals, and the library nine.
    if let Some(point) = text.find('.') {
        let decimals = text[point + 1..].bytes().take_while(u8::is_ascii_digit).count();
        text.drain(point + 1 + decimals.min(9)..point + 1 + decimals);
    }
    // Many programs write the last day of 9999 for "never", which is beyond the library's range. No record lives long
    // enough for a month to matter.
    if text.starts_with("9999-12-") {
        text.replace_range(5..7, "10");
    }
    let time: jiff::Timestamp = text.parse().ok()?;
    Some(Timestamp(u64::try_from(time.as_microsecond()).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_of_rfc_3339_is_read() {
        let expected = Timestamp::parse("2030-01-02T03:04:05.000000Z");
        for text in [
            "2030-01-02T03:04:05Z",
            "2030-01-02t03:04:05z",
            "2030-01-02 03:04:05+00:00",
            "2030-01-02T03:04:05.0-00:00",
            "2030-01-02T08:34:05.000+05:30",
            "2030-01-01T19:04:05.000000000001-08:00",
        ] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
        assert_eq!(parse_time("2016-12-31T23:59:60Z"), Timestamp::parse("2016-12-31T23:59:59.000000Z"));
        assert_eq!(parse_time("0001-01-01T00:00:00Z"), Some(Timestamp(0)));
        assert!(parse_time("9999-12-31T23:59:59.9999999Z") > expected);
    }

    #[test]
    fn only_the_content_is_required_and_a_wrong_field_is_named() {
        assert_eq!(check(&json!({"content": "c", "importance": null})).unwrap().record.importance, 0.0);
        for (record, expected) in [
            (json!({"text": "c"}), "content: missing; expected a string"),
            (json!([]), "expected an object"),
            (json!({"content": "c", "key": 7}), "key: expected a string of 1 to 256 bytes; found 7"),
            (json!({"content": "c", "importance": 2}), "importance: expected a number from 0 to 1; found 2"),
            (json!({"content": "c".repeat(70_000)}), "content: expected at most 65536 bytes, found 70000"),
            (
                json!({"content": "c", "expires_at": "2030-01-02T03:04:05"}),
                "expires_at: expected a time with",
            ),
            (json!({"content": "c", "expires_at": 1_900_000_000}), "expires_at: expected a time with"),
        ] {
            let error = check(&record).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
