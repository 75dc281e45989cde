//! A session as the archive has it: the lines that `orchestra export` writes.

use api::{ApiError, Result, error, sessions::Session};
use ids::{Seq, SessionId};
use machine::SessionRow;

use crate::{histories::Exporter, sessions::Sessions};

/// Events read at a time.
const PAGE_LEN: usize = 128;

/// Reads a session that waits for the archive, piece by piece. This replica is current for it, as it no longer changes.
pub(super) struct Record<'a> {
    sessions: &'a Sessions,
    id: SessionId,
    row: &'a SessionRow,
    /// Text that has not been handed out.
    text: Vec<u8>,
    /// The next event to list.
    next: Seq,
    parts: Option<Exporter>,
}

impl<'a> Record<'a> {
    pub(super) async fn open(sessions: &'a Sessions, id: SessionId, row: &'a SessionRow) -> Result<Self> {
        let tenant = row.tenant.as_str();
        // Without the time of the read, every leader writes the same bytes.
        let mut session = Session { as_of: None, ..sessions.reads.get(tenant, id, true).await? };
        // The events have all values.
        sessions.large_values.link_large(&mut session)?;
        let mut fields = serde_json::to_value(session).map_err(failed)?;
        let (export, parts) = sessions.histories.export_any(tenant, id).await?;
        fields["export"] = serde_json::to_value(export).map_err(failed)?;
        // The list of the events takes the place of their number.
        if let Some(fields) = fields.as_object_mut() {
            fields.shift_remove("events");
        }
        let mut text = sessions.large_values.render_text(id, &fields)?.into_bytes();
        // The object stays open for the events, which may not fit into memory.
        text.pop();
        text.extend_from_slice(b",\"events\":[");
        Ok(Self { sessions, id, row, text, next: Seq(0), parts })
    }

    /// The next piece of text; `None` at the end.
    pub(super) async fn next_piece(&mut self) -> Result<Option<Vec<u8>>> {
        if self.next >= self.row.next_seq {
            return self.parts.as_mut().map_or(Ok(None), Exporter::next_line);
        }
        let page =
            self.sessions.reads.read_events(&self.row.tenant, self.id, self.next, PAGE_LEN, false).await?;
        if page.events.is_empty() {
            return Err(failed(format!("event {} is missing", self.next)));
        }
        for event in &page.events {
            if event.seq > 0 {
                self.text.push(b',');
            }
            self.text.extend_from_slice(self.sessions.large_values.render_text(self.id, event)?.as_bytes());
        }
        self.next = Seq(page.next);
        if self.next >= self.row.next_seq {
            self.text.extend_from_slice(b"]}\n");
        }
        Ok(Some(std::mem::take(&mut self.text)))
    }
}

fn failed(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(error::INTERNAL, cause.to_string())
}
