//! Reads the sessions of an export, several at a time, since each takes three round trips.

use api::{
    events::{EventPage, EventsQuery},
    history::{EXPORT, ExportedSession},
    sessions::{ReadQuery, Session, SessionQuery},
};
use futures_util::future::join_all;

use crate::{
    client::{Client, Reply},
    commands::selection::is_missing,
};

/// Number of sessions that are read at once, and held until they are printed.
pub(super) const AT_ONCE: usize = 8;

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) client: &'a Client,
    pub(super) query: &'a ReadQuery,
    /// Whether the format needs what `import` reads.
    pub(super) is_importable: bool,
}

/// A session, with as much of its history as fits one page.
pub(super) struct Fetched<'a> {
    pub(super) session: Reply<Session>,
    pub(super) history: History<'a>,
}

impl<'a> Reader<'a> {
    pub(super) async fn fetch_all(self, ids: &'a [String]) -> Vec<anyhow::Result<Fetched<'a>>> {
        join_all(ids.iter().map(|id| self.fetch(id))).await
    }

    async fn fetch(self, id: &'a str) -> anyhow::Result<Fetched<'a>> {
        let whole = SessionQuery { consistency: self.query.consistency.clone(), links: false };
        let session =
            self.client.call(&api::sessions::GET).path(id).query(&whole).send_when_allowed().await?;
        let mut history = History { reader: self, id, next: Some(0), page: None, export: None };
        history.page = history.next_page().await?;
        if self.is_importable && history.next.is_none() {
            match history.export().await {
                Err(error) if is_missing(&error) => return Err(error),
                export => history.export = Some(export),
            }
        }
        Ok(Fetched { session, history })
    }
}

/// The events of a session page by page, and then its export.
pub(super) struct History<'a> {
    pub(super) reader: Reader<'a>,
    pub(super) id: &'a str,
    /// The first event that is not read yet; `None` after the last one of an ended session.
    next: Option<u64>,
    page: Option<Reply<EventPage>>,
    export: Option<anyhow::Result<Reply<ExportedSession>>>,
}

impl History<'_> {
    pub(super) async fn next_page(&mut self) -> anyhow::Result<Option<Reply<EventPage>>> {
        let (None, Some(from)) = (&self.page, self.next) else { return Ok(self.page.take()) };
        let Reader { client, query, .. } = self.reader;
        let query = EventsQuery { from, consistency: query.consistency.clone(), ..EventsQuery::default() };
        let page = client.call(&api::events::LIST).path(self.id).query(&query).send_when_allowed().await?;
        self.next = (!page.body.ended).then_some(page.body.next);
        Ok((!page.body.events.is_empty()).then_some(page))
    }

    pub(super) async fn export(&mut self) -> anyhow::Result<Reply<ExportedSession>> {
        let Reader { client, query, .. } = self.reader;
        match self.export.take() {
            Some(export) => export,
            None => client.call(&EXPORT).path(self.id).query(query).send_when_allowed().await,
        }
    }
}
