//! Approvals: the value that a person is shown, the inbox of all that wait, and decisions.
//!
//! The value of an approval is the output of a step that has ended. So it never changes, and a decision that names a
//! digest can be checked before it is proposed.

use api::{
    ApiError, Result, Text,
    approvals::{InboxPage, PausedSession, WaitingApproval},
    cursor::{Scan, inbox_cursor, page, parse_inbox_cursor},
    error,
};
use consensus::Group;
use engine::values::Values;
use ids::{Digest, Seq, SessionId, StepId, Timestamp};
use machine::{
    Approval, Approver, Command, Decision, Durability, Event, EventData, Feature, InboxEntry, Key, Read,
    Refusal, Row, StepRow, StepStatus,
};
use offload::offload;
use tokio::task::block_in_place;

use super::{
    Sessions,
    approvers::{self, Decider},
    fingerprint, pending, questions,
    repeats::check_identified,
    show,
    shown::read_shown,
    steer::Request,
};
use crate::errors;

/// Maximum events searched for an earlier decision.
const EVENTS_SEARCHED_MAX: usize = 10_000;
/// Maximum approvals per page.
const PAGE_MAX: usize = 500;
/// Size of its values at which a page ends. Parsed, they can take thirty times as much memory.
const PAGE_BYTES: usize = 1 << 20;
/// Maximum size of the values in one response. Further ones have a URL instead. With the rest of a page, they fit into
/// the 4 MiB that most gRPC clients accept.
pub(super) const SHOWN_BYTES_MAX: usize = 2 << 20;
/// What a value with a URL counts towards a page. It is not sent, but may have to be read for its digest.
const LINKED_BYTES: usize = PAGE_BYTES / 8;

/// A page of the inbox, and when each of its `geo` sessions last changed.
type Inbox = (InboxPage, Vec<(SessionId, Timestamp)>);

/// Which approval a decision is meant for. Without either, the session must have had only one.
#[derive(Debug, Clone, Copy)]
pub struct ApprovalRef<'a> {
    /// The step's path or number.
    pub step: Option<&'a str>,
    /// The digest of the value that was shown.
    pub digest: Option<&'a str>,
}

/// What a decision has turned out to be for.
struct Target {
    step: StepId,
    /// For a task, the event that opened its question.
    question: Option<Seq>,
    /// The role that the approval asks for.
    role: Option<String>,
    /// False if it has been decided already.
    is_waiting: bool,
}

impl Sessions {
    /// The tenant's steps that wait for approval.
    pub(super) async fn read_inbox(&self, tenant: &str, limit: usize, cursor: Option<&str>) -> Result<Inbox> {
        let (limit, after) = (limit.clamp(1, PAGE_MAX), cursor.map(parse_inbox_cursor).transpose()?);
        for group in self.shards.node().groups().values() {
            self.shards.read(group).await?;
        }
        // Values can be large, and a shard without the index reads all its pending steps.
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
            let (row, definition) = self.owned(view, tenant, session)?;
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

    /// Decides a step that waits for approval.
    pub async fn approve(
        &self,
        tenant: &str,
        id: SessionId,
        target: ApprovalRef<'_>,
        (decider, decision): (Option<Decider<'_>>, Decision),
        key: Option<&str>,
    ) -> Result<()> {
        let digest = target.digest.map(parse_digest).transpose()?;
        let group = self.check_owner(tenant, id).await?;
        let len = if let Decision::Edit(value) = &decision { value.len() } else { 0 };
        self.check_size(group, "the value", len).await?;
        let text = offload(len, || fingerprint::decision(&decision));
        let has_rules = self.owned(&group.latest(), tenant, id)?.1.approval_rules().next().is_some();
        // The request of a second person must not pass for a repetition of the first one's.
        let person = decider.as_ref().filter(|_| has_rules).map(|decider| decider.approver.subject.as_str());
        let parts = ["approve", target.step.unwrap_or_default(), &text];
        let parts = parts.into_iter().chain(target.digest).chain(person);
        let request = Request { tenant, key, parts: &parts.collect::<Vec<_>>() };
        self.shards.read(group).await?;
        let found = block_in_place(|| {
            let view = group.session_view(id);
            let found = match request.was_applied(&view, id) {
                true => Ok(None),
                false => {
                    let wanted = (decider.as_ref(), &decision);
                    self.find_target(&view, (tenant, id), (target.step, digest), wanted).map(Some)
                }
            };
            view.check().map_err(errors::storage).and(found)
        });
        let Ok(Some(Target { step, question, role, is_waiting })) = found else {
            self.until_durable(id).await?;
            return found.map(drop);
        };
        if let (Decision::Edit(edited), None, true) = (&decision, question, is_waiting) {
            Box::pin(self.check_edit(group, (tenant, id), step, edited)).await?;
        }
        let is_recorded = has_rules || group.latest().shard().has(Feature::Approvers);
        let approver = decider.as_ref().filter(|_| is_recorded).map(|Decider { approver, .. }| {
            Box::new(Approver { role: role.unwrap_or_else(|| approver.role.clone()), ..approver.clone() })
        });
        let approval = Approval { decision, by: tenant.into(), approver, question };
        let command = Command::Approve { session: id, step: Some(step), approval };
        let Err(refused) = self.propose_once(group, id, &request, command).await else { return Ok(()) };
        let may_be_late = [error::NOT_FOUND, error::NOT_AWAITING_APPROVAL, error::ALREADY_ENDED];
        if !may_be_late.contains(&refused.code) {
            return Err(refused);
        }
        let is_meant = |decided, _: &str| step == decided;
        Err(self
            .decided_before(&group.session_view(id), (tenant, id), is_meant)
            .map_or(refused, |(_, before)| before))
    }

    /// The approval or the question of a task that a decision is meant for, if the person may decide it.
    fn find_target(
        &self,
        view: &impl Read,
        (tenant, id): (&str, SessionId),
        (name, digest): (Option<&str>, Option<Digest>),
        (decider, decision): (Option<&Decider<'_>>, &Decision),
    ) -> Result<Target> {
        let (row, definition) = self.owned(view, tenant, id)?;
        let (step, question) = match questions::find(view, (id, &definition), name, digest)? {
            Some((step, question)) => (step, Some(question)),
            None => (self.find_approval(view, (tenant, id), name, digest)?, None),
        };
        let role = approvers::check_rule(view, (id, &row, &definition), step, (decider, decision))?;
        let is_waiting =
            question.is_some() || view.step(id, step).is_some_and(|row| row.status == StepStatus::Waiting);
        if is_waiting && digest.is_none() {
            check_identified(view, (id, &definition), name, (step, question), decision)?;
        }
        Ok(Target { step, question, role, is_waiting })
    }

    /// The step that a decision is meant for, by its path (`files[0]/review`) or number (`3.5`), its digest, or both.
    /// It may have been decided already.
    fn find_approval(
        &self,
        view: &impl Read,
        (tenant, id): (&str, SessionId),
        name: Option<&str>,
        digest: Option<Digest>,
    ) -> Result<StepId> {
        let (_, definition) = self.owned(view, tenant, id)?;
        let values = Values::new(view, id, &definition);
        let is_named = |step, path: &str| name.is_none_or(|name| name == path || name.parse() == Ok(step));
        let has_digest = |step| match digest {
            Some(digest) => {
                read_shown(view, (id, &definition), step, &mut 0).map(|shown| *shown.digest == digest)
            }
            None => Ok(true),
        };
        let mut approvals = waiting(view, id);
        approvals.retain(|step| values.is_approval(*step));
        let named: Vec<StepId> =
            approvals.iter().copied().filter(|step| is_named(*step, &values.path(*step))).collect();
        let mut matching = Vec::new();
        for &step in &named {
            matching.extend(has_digest(step)?.then_some(step));
        }
        if let [step] = matching[..] {
            return Ok(step);
        }
        if matching.is_empty() {
            let is_meant = |step, path: &str| is_named(step, path) && has_digest(step).unwrap_or_default();
            if let Some((step, _)) = self.decided_before(view, (tenant, id), is_meant) {
                return Ok(step);
            }
        }
        let exists = |name: &str| {
            name.parse::<StepId>().is_ok() || pending(view, id).iter().any(|step| values.path(*step) == name)
        };
        Err(match (name, &named[..]) {
            (_, [_, ..]) if matching.is_empty() => {
                let detail = format!(
                    "no step that this decision is for shows the value with this digest: look at session {id} again"
                );
                ApiError::new(error::APPROVAL_CHANGED, detail)
            }
            (Some(name), []) if !exists(name) => {
                ApiError::not_found(format!("waiting step {name:?} in session {id}"))
            }
            _ if view.session(id).is_some_and(|row| row.status.is_ended()) => Refusal::Ended(id).into(),
            _ => Refusal::NotAwaitingApproval { waiting: approvals.len().try_into().unwrap_or(u32::MAX) }
                .into(),
        })
    }

    /// Finds the latest decision on a step whose number and path are meant. Returns the step, and the error that
    /// describes the decision.
    fn decided_before(
        &self,
        view: &impl Read,
        (tenant, id): (&str, SessionId),
        is_meant: impl Fn(StepId, &str) -> bool,
    ) -> Option<(StepId, ApiError)> {
        let (row, definition) = self.owned(view, tenant, id).ok()?;
        let values = Values::new(view, id, &definition);
        // One at a time: together, their values could take gigabytes.
        (0..row.next_seq.0).rev().take(EVENTS_SEARCHED_MAX).find_map(|seq| {
            let Event {
                at,
                step: Some(step),
                data: EventData::ApprovalDecided { decision, by, approver, question, .. },
                ..
            } = view.event(id, Seq(seq))?
            else {
                return None;
            };
            let (path, by) = (values.path(step), approver.map_or(by, |approver| approver.subject));
            let asked = question.and_then(|seq| questions::opened_by(view, id, seq));
            let path = asked.map_or_else(|| path.clone(), |(name, _)| questions::path(&path, &name));
            let detail = format!("step {path} has already been decided: {decision:?}, by {by}, at {at}");
            is_meant(step, &path).then(|| (step, ApiError::new(error::ALREADY_DECIDED, detail)))
        })
    }
}

/// All steps of a session that wait, however many others are pending.
fn waiting(view: &impl Read, id: SessionId) -> Vec<StepId> {
    let [from, to] = [id, id.successor()].map(|id| Key::Pending(id, StepId::default()));
    let idle = view.scan(&from, &to, usize::MAX).into_iter().filter_map(|row| match row {
        (Key::Pending(_, step), Row::Pending(row)) if !row.work => Some(step),
        _ => None,
    });
    idle.filter(|step| view.step(id, *step).is_some_and(|row| row.status == StepStatus::Waiting)).collect()
}

fn parse_digest(text: &str) -> Result<Digest> {
    let expected = "digest: expected the 64 hexadecimal digits that were shown with the value";
    text.parse().map_err(|_| ApiError::invalid(expected))
}
