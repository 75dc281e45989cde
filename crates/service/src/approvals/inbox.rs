//! The inbox: all approvals and paused sessions of a tenant that wait for a person.

use std::collections::BTreeMap;

use api::{
    Result, Text,
    approvals::{InboxPage, PausedSession, WaitingApproval},
    cursor::{Scan, inbox_cursor, page, parse_inbox_cursor},
};
use consensus::{Copied, Group};
use engine::values::Values;
use futures_util::future::join_all;
use ids::{SessionId, Timestamp};
use machine::{Durability, InboxEntry, Read as _, StepRow};
use tokio::task::block_in_place;

use super::{Approvals, SHOWN_BYTES_MAX, approvers, questions, shown::read_shown};
use crate::{errors, session_store::owned, show};

/// Maximum approvals per page.
const PAGE_MAX: usize = 500;
/// Size of its values at which a page ends. Parsed, they can take thirty times as much memory.
const PAGE_BYTES: usize = 1 << 20;
/// What a value with a URL counts towards a page. It is not sent, but may have to be read for its digest.
const LINKED_BYTES: usize = PAGE_BYTES / 8;

/// A page of the inbox, and when each of its `geo` sessions last changed.
type Inbox = (InboxPage, Vec<(SessionId, Timestamp)>);

impl Approvals {
    /// The tenant's steps that wait for approval, oldest first. Of sessions that still wait for another cluster, it has
    /// only the ids.
    pub async fn inbox(&self, tenant: &str, limit: usize, cursor: Option<&str>) -> Result<InboxPage> {
        let (mut page, geo) = self.read_inbox(tenant, limit, cursor).await?;
        let copied = geo
            .into_iter()
            .map(|(id, changed)| async move { (id, self.store.copied_in_time(id, changed).await) });
        let mut pending: BTreeMap<SessionId, Copied> = join_all(copied).await.into_iter().collect();
        pending.retain(|_, copied| !copied.may_proceed());
        page.approvals.retain(|approval| !pending.contains_key(&approval.session.0));
        page.paused.retain(|paused| !pending.contains_key(&paused.session.0));
        page.geo_pending = pending.keys().map(ToString::to_string).collect();
        Ok(page)
    }

    async fn read_inbox(&self, tenant: &str, limit: usize, cursor: Option<&str>) -> Result<Inbox> {
        let (limit, after) = (limit.clamp(1, PAGE_MAX), cursor.map(parse_inbox_cursor).transpose()?);
        for group in self.shards.node().groups().values() {
            self.shards.read(group).await?;
        }
        // Values can be large.
        block_in_place(|| self.inbox_page(tenant, limit, after))
    }

    fn inbox_page(&self, tenant: &str, limit: usize, after: Option<InboxEntry>) -> Result<Inbox> {
        let views: Vec<_> = self.shards.node().groups().values().map(Group::view).collect();
        let scans = views.iter().map(|view| {
            let found = machine::inbox(view, tenant, after, limit + 1);
            Scan { found: found.into_iter().map(|entry| (entry, (entry, view))).collect(), until: None }
        });
        let (entries, mut next) = page(scans.collect(), limit);
        let (mut approvals, mut geo, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, None);
        let mut paused = Vec::new();
        for (entry, view) in entries {
            if bytes >= PAGE_BYTES {
                next = last;
                break;
            }
            let InboxEntry { since, session, step } = entry;
            let (row, definition) = owned(view, tenant, session)?;
            geo.extend((row.durability == Durability::Geo).then_some((session, row.updated_at)));
            if step == InboxEntry::PAUSE {
                paused.extend(row.paused().map(|pause| PausedSession {
                    session: Text(session),
                    workflow: row.workflow.clone(),
                    pause: pause.into(),
                    usage: show::usage(&row),
                }));
                last = Some(entry);
                continue;
            }
            let (values, mut room) = (Values::new(view, session, &definition), SHOWN_BYTES_MAX);
            let (path, step_row) = (values.path(step), view.step(session, step));
            // The questions of a task share its entry, and so its page.
            let mut asked = Vec::new();
            for question in step_row.iter().flat_map(StepRow::questions) {
                let shown = questions::read_question(view, (session, &definition), question, &mut room)?;
                asked.push((questions::path(&path, &question.name), question.until, shown));
            }
            if asked.is_empty() {
                let shown = read_shown(view, (session, &definition), step, &mut room)?;
                asked.push((path, step_row.and_then(|row| row.timer), shown));
            }
            for (path, until, shown) in asked {
                bytes += if shown.value_url.is_some() { LINKED_BYTES } else { 0 };
                approvals.push(WaitingApproval {
                    session: Text(session),
                    workflow: row.workflow.clone(),
                    step: path,
                    number: Text(step),
                    since: Text(since),
                    until: until.map(Text),
                    by: approvers::show(view, (session, &definition), step),
                    shown,
                });
            }
            (bytes, last) = (bytes + SHOWN_BYTES_MAX - room, Some(entry));
        }
        views.iter().try_for_each(|view| view.check()).map_err(errors::storage)?;
        Ok((
            InboxPage { approvals, paused, next_cursor: next.map(inbox_cursor), ..InboxPage::default() },
            geo,
        ))
    }
}
