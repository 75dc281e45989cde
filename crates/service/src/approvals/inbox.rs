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
use ids::{SessionId, StepId, Timestamp};
use machine::{Definition, Durability, InboxEntry, OutputRef, Read, StepRow};
use storage::View;
use tokio::task::block_in_place;

use super::{Approvals, SHOWN_BYTES_MAX, approvers, questions, shown::read_shown};
use crate::{
    errors,
    session_store::{checked, owned, prefetch_for},
    show,
};

/// Maximum approvals per page.
const PAGE_MAX: usize = 500;
/// Size of its values at which a page ends. Parsed, they can take thirty times as much memory.
const PAGE_BYTES: usize = 1 << 20;
/// What a value with a URL counts towards a page. It is not sent, but may have to be read for its digest.
const LINKED_BYTES: usize = PAGE_BYTES / 8;
/// Number of entries whose rows are fetched from other nodes together. Each may have a value of 256 KiB.
const PREFETCHED_MAX: usize = 128;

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
        let groups = self.shards.read_all().await?;
        // Values can be large.
        block_in_place(|| {
            let shards: Vec<_> = groups.iter().map(|group| Shard { view: group.view(), group }).collect();
            let inbox = inbox_page(&shards, tenant, limit, after);
            shards.iter().try_for_each(|shard| shard.view.check()).map_err(errors::storage).and(inbox)
        })
    }
}

/// A shard as of one page.
struct Shard<'a> {
    group: &'a Group,
    view: View<'a>,
}

/// Fetches what some entries show, unless this node has their shards.
fn prefetch(shards: &[Shard<'_>], tenant: &str, entries: &[(InboxEntry, &View<'_>)]) {
    for Shard { group, view } in shards.iter().filter(|shard| !shard.group.is_hosted()) {
        prefetch_for(view, |rows| {
            for &(InboxEntry { session, step, .. }, _) in entries {
                if session.shard() == group.shard()
                    && let Ok((_, definition)) = owned(rows, tenant, session)
                {
                    rehearse(rows, (session, &definition), step);
                }
            }
        });
    }
}

/// Gets the rows that are needed to show a step, apart from the parts of a composite value.
fn rehearse(rows: &impl Read, (session, definition): (SessionId, &Definition), step: StepId) {
    if step == InboxEntry::PAUSE {
        return;
    }
    let values = Values::new(rows, session, definition);
    drop((values.path(step), approvers::show(rows, (session, definition), (step, None))));
    let row = rows.step(session, step);
    let asked = row.iter().flat_map(StepRow::questions).map(|question| OutputRef::Event(question.opened));
    for output in asked.chain([values.to_approve(step)]) {
        if let OutputRef::Event(seq) = output {
            drop(rows.value(session, seq));
        }
    }
}

fn inbox_page(shards: &[Shard<'_>], tenant: &str, limit: usize, after: Option<InboxEntry>) -> Result<Inbox> {
    let mut scans = Vec::new();
    for Shard { view, .. } in shards {
        let found = checked(view, |view| Ok(machine::inbox(view, tenant, after, limit + 1)))?;
        scans.push(Scan {
            found: found.into_iter().map(|entry| (entry, (entry, view))).collect(),
            until: None,
        });
    }
    let (entries, mut next) = page(scans, limit);
    let (mut approvals, mut geo, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, None);
    let mut paused = Vec::new();
    for (index, &(entry, view)) in entries.iter().enumerate() {
        if bytes >= PAGE_BYTES {
            next = last;
            break;
        }
        if index % PREFETCHED_MAX == 0 {
            prefetch(shards, tenant, &entries[index..entries.len().min(index + PREFETCHED_MAX)]);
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
            let shown = questions::read_question(view, (session, &definition), question.opened, &mut room)?;
            asked.push((
                questions::path(&path, &question.name),
                question.until,
                shown,
                Some(question.opened),
            ));
        }
        if asked.is_empty() {
            let shown = read_shown(view, (session, &definition), step, &mut room)?;
            asked.push((path, step_row.and_then(|row| row.timer), shown, None));
        }
        for (path, until, shown, question) in asked {
            bytes += if shown.value_url.is_some() { LINKED_BYTES } else { 0 };
            approvals.push(WaitingApproval {
                session: Text(session),
                workflow: row.workflow.clone(),
                step: path,
                number: Text(step),
                since: Text(since),
                until: until.map(Text),
                by: approvers::show(view, (session, &definition), (step, question)),
                shown,
            });
        }
        (bytes, last) = (bytes + SHOWN_BYTES_MAX - room, Some(entry));
    }
    Ok((InboxPage { approvals, paused, next_cursor: next.map(inbox_cursor), ..InboxPage::default() }, geo))
}
