//! A turn that waits for a person, be it through a child, gives up its conversation, so that later messages do not wait
//! behind it.
//!
//! Such a session keeps a place in the line of the lock, at which its turn never comes. Once it has work again, that is
//! held back until it has the lock. So the turns of a conversation may overlap, but no two of them work at once. No
//! event tells of any of this.
//!
//! **Invariant:** a session that has begun and not ended has a [`QueuedRow`] exactly while it lacks its lock.

use alloc::{format, string::String, vec::Vec};

use ids::{Seq, SessionId, StepId, Timestamp};

use crate::{
    Approval, Decision, Definition, Feature, Key, NodeKind, OpenWait, QueuedRow, Read, Row, SessionRow,
    SessionStatus, StepStatus, Tables, Wait, conversation_lock, session::update::Update,
};

/// How the `by` of a withdrawal begins. That of a person's decision is the name of a tenant, which has no spaces.
const WITHDRAWN_BY: &str = "later turn ";
/// Number of a turn's descendants, the nearest first, among which approvals are looked for.
const DESCENDANTS_READ_MAX: usize = 256;

impl QueuedRow {
    /// The place of a session that has given up its conversation, and does not need it yet.
    pub const ASIDE: Timestamp = Timestamp(u64::MAX);
}

/// A session with its step that waits for approval, or with its task and the event with that one's question.
pub type OpenApproval = (SessionId, StepId, Option<Seq>);

impl Approval {
    /// The rejection with which the session `by` withdraws an approval of an earlier turn.
    #[must_use]
    pub fn withdrawal(by: SessionId, question: Option<Seq>, reason: String) -> Self {
        Self {
            decision: Decision::Reject { reason },
            by: format!("{WITHDRAWN_BY}{by}"),
            approver: None,
            question,
        }
    }

    /// Whether it takes a request back, for which nobody needs the role that may grant it.
    pub(crate) fn is_withdrawal(&self) -> bool {
        matches!(self.decision, Decision::Reject { .. })
            && self.approver.is_none()
            && self.by.starts_with(WITHDRAWN_BY)
    }
}

/// What people have yet to decide for a session, and then for the descendants that it waits for.
pub fn open_approvals(tables: &impl Read, session: SessionId, definition: &Definition) -> Vec<OpenApproval> {
    let (mut open, mut descendants) = own_approvals(tables, session, definition);
    for next in 0..DESCENDANTS_READ_MAX {
        let Some(&id) = descendants.get(next) else { break };
        let Some(definition) = tables.session(id).and_then(|row| tables.definition(row.definition)) else {
            continue;
        };
        let (approvals, children) = own_approvals(tables, id, &definition);
        open.extend(approvals);
        descendants.extend(children);
    }
    open
}

/// The open approvals of one session, and the children that it waits for.
fn own_approvals(
    tables: &impl Read,
    session: SessionId,
    definition: &Definition,
) -> (Vec<OpenApproval>, Vec<SessionId>) {
    let [from, to] = [session, session.successor()].map(|id| Key::Pending(id, StepId::default()));
    let (mut open, mut children) = (Vec::new(), Vec::new());
    for (key, _) in tables.scan(&from, &to, usize::MAX) {
        let Key::Pending(_, step) = key else { continue };
        let Some(row) = tables.step(session, step) else { continue };
        let is_approval = matches!(definition.node(step.node).kind, NodeKind::Wait(Wait::Approval { .. }));
        if is_approval && row.status == StepStatus::Waiting {
            open.push((session, step, None));
        }
        open.extend(row.questions().map(|question| (session, step, Some(question.opened))));
        children.extend(row.waits.iter().filter_map(OpenWait::awaited_child).chain(row.detail.child()));
    }
    (open, children)
}

/// Sessions that have given up a conversation: up to `limit` that wait for it again, and as many that do not yet.
pub fn unfinished_turns(tables: &impl Read, tenant: &str, name: &str, limit: usize) -> Vec<SessionId> {
    let mut turns = without_lock(tables, tenant, &conversation_lock(name), limit);
    turns.retain(|id| tables.session(*id).is_some_and(|row| row.next_scope.0 > 0));
    turns
}

/// The session that has a conversation, up to `limit` that wait for it, and as many that have given it up.
pub fn open_turns(tables: &impl Read, tenant: &str, name: &str, limit: usize) -> Vec<SessionId> {
    let lock = conversation_lock(name);
    let holder = match tables.get(&Key::Lock(tenant.into(), lock.clone())) {
        Some(Row::Lock(row)) if row.holders > 0 => Some(row.holder),
        _ => None,
    };
    holder.into_iter().chain(without_lock(tables, tenant, &lock, limit)).collect()
}

fn without_lock(tables: &impl Read, tenant: &str, lock: &str, limit: usize) -> Vec<SessionId> {
    let place = |at| Key::LockPlace(tenant.into(), lock.into(), at, SessionId::default());
    let end = Key::LockPlace(tenant.into(), format!("{lock}\0"), Timestamp(0), SessionId::default());
    let mut places = match tables.get(&Key::Lock(tenant.into(), lock.into())) {
        Some(Row::Lock(row)) if row.waiting > 0 => {
            tables.scan(&place(row.first), &place(QueuedRow::ASIDE), limit)
        }
        _ => Vec::new(),
    };
    places.extend(tables.scan(&place(QueuedRow::ASIDE), &end, limit));
    let session = |(key, _): (Key, Row)| if let Key::LockPlace(.., id) = key { Some(id) } else { None };
    places.into_iter().filter_map(session).collect()
}

impl<T: Tables> Update<'_, T> {
    /// The place in line of a session that has begun, and has given up its conversation.
    pub(crate) fn place_aside(&self) -> Option<Timestamp> {
        self.row.conversation().filter(|_| self.has_begun())?;
        self.queued()?.place
    }

    /// Gives up the conversation if nothing is to be done before a person decides. Returns whether it lacks that.
    pub(crate) fn step_aside(&mut self) -> bool {
        if self.row.conversation().is_none() || !self.has_begun() || self.row.status.is_ended() {
            return false;
        }
        if self.place_aside().is_some() {
            return true;
        }
        // A start can also name the lock by its key, and give it a time that it is held for.
        let is_plain = self.row.admission.lock.as_ref().is_some_and(|lock| lock.hold_ms == 0);
        if self.row.active > 0 || !is_plain || !self.tables.shard().has(Feature::Turns) {
            return false;
        }
        // Otherwise a large tree would be read again whenever one of its sessions ends.
        let open = if self.row.account.running_children == 0 {
            open_approvals(&*self.tables, self.id, &self.definition)
        } else {
            own_approvals(&*self.tables, self.id, &self.definition).0
        };
        if open.is_empty() {
            return false;
        }
        self.update_lock(|row| row.holders -= 1);
        self.put_place(QueuedRow::ASIDE);
        true
    }

    /// For a child that waits: has the turn at the root of its tree look whether it can step aside.
    pub(crate) fn notify_turn(&mut self) {
        if self.row.status != SessionStatus::Waiting || self.row.parent().is_none() {
            return;
        }
        let is_idle_turn = |row: &SessionRow| {
            row.conversation().is_some() && row.active == 0 && row.account.running_children == 0
        };
        if let Some((id, root)) = self.row.superiors(&*self.tables).pop()
            && is_idle_turn(&root)
            && self.tables.shard().has(Feature::Turns)
        {
            self.notify(id);
        }
    }

    /// For a session that has work: takes its conversation back, or gets in line. Returns whether it has to wait.
    pub(crate) fn awaits_conversation(&mut self) -> bool {
        match self.place_aside() {
            None => false,
            Some(QueuedRow::ASIDE) => {
                self.leave_queue();
                // Ahead of the messages that came after it.
                !self.take_lock(self.row.created_at)
            }
            Some(_) => true,
        }
    }
}
