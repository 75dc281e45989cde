//! A session as the archive has it: the line that `orchestra export` writes.

use api::{ApiError, Result, error, sessions::Session};
use backup::archive::{Packed, Packer};
use ids::{Seq, SessionId};
use machine::SessionRow;

use crate::sessions::Sessions;

/// Events read at a time.
const PAGE_LEN: usize = 128;
/// Maximum compressed size of a session, which is in memory while it is written and read back.
const BYTES_MAX: usize = 256 << 20;

/// Reads and compresses a session that waits for the archive. This replica is current for it, as it no longer changes.
pub(super) async fn pack(sessions: &Sessions, id: SessionId, row: &SessionRow) -> Result<Packed> {
    let tenant = row.tenant.as_str();
    // Without the time of the read, every leader writes the same bytes.
    let mut session = Session { as_of: None, ..sessions.get(tenant, id, true).await? };
    // The events have all values.
    sessions.link_large(&mut session)?;
    let mut fields = serde_json::to_value(session).map_err(failed)?;
    fields["export"] = match sessions.export(tenant, id, true).await {
        Ok(export) => serde_json::to_value(export).map_err(failed)?,
        Err(failure) if failure.code == error::TOO_LARGE => serde_json::Value::Null,
        Err(failure) => return Err(failure),
    };
    // The list of the events takes the place of their number.
    if let Some(fields) = fields.as_object_mut() {
        fields.shift_remove("events");
    }
    let mut text = sessions.render_text(id, &fields)?.into_bytes();
    // The object stays open for the events, which may not fit into memory before they are compressed.
    text.pop();
    text.extend_from_slice(b",\"events\":[");
    let (mut packer, mut next) = (Packer::new(row.head), Seq(0));
    while next < row.next_seq {
        let page = sessions.read_events(tenant, id, next, PAGE_LEN, false).await?;
        if page.events.is_empty() {
            return Err(failed(format!("event {next} is missing")));
        }
        for event in &page.events {
            if event.seq > 0 {
                text.push(b',');
            }
            text.extend_from_slice(sessions.render_text(id, event)?.as_bytes());
        }
        workers::blocking(text.len(), || packer.write(&text)).map_err(failed)?;
        text.clear();
        if packer.compressed_bytes() > BYTES_MAX {
            let detail =
                format!("it has over {BYTES_MAX} bytes when compressed; export it, and then delete it");
            return Err(ApiError::new(error::TOO_LARGE, detail));
        }
        next = Seq(page.next);
        tokio::task::yield_now().await;
    }
    packer.write(b"]}\n").map_err(failed)?;
    packer.finish().map_err(failed)
}

fn failed(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(error::INTERNAL, cause.to_string())
}
