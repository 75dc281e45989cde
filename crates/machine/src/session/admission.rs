//! When a session begins: at once, at a certain time, or when its lock is free.
//!
//! Sessions with the same lock key share a lock, which a limited number of them hold at once. The others wait in line,
//! and the command that ends a holder lets the next one begin. So no lock is free while a session waits for it. A lock
//! outlives its session only if it has a minimum holding time, which makes it a rate limit.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use ids::{SessionId, Timestamp};

use crate::{
    Effect, EventData, Key, Read, Row, ScopeKind, SessionRow, StartSession, Tables, TimerKind, limits,
    session::update::Update,
};

/// When a session may begin. Since feature level 3.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Admission {
    /// Who goes first among those that wait.
    pub priority: Priority,
    /// The earliest time.
    pub not_before: Option<Timestamp>,
    /// How long after its start it may begin, in milliseconds.
    pub delay_ms: u64,
    /// The lock that the session needs.
    pub lock: Option<Lock>,
    /// Tasks of sessions with different fairness keys take turns while they wait for a worker. Empty for none.
    pub fairness_key: String,
    /// How many tasks the fairness key gets per turn; by default 1.
    pub fairness_weight: Option<u32>,
    /// The keys that its calls of models count for, the outermost first. Since feature level 5.
    pub budgets: Vec<crate::KeyBudget>,
    /// Set if it is a trial, or the child of one. Since feature level 5.
    pub trial: Option<Arc<crate::Trial>>,
}

/// A lock that sessions of a tenant share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// Its name.
    pub key: String,
    /// How many sessions may hold it at once. The session that asked for it last decides.
    pub limit: u32,
    /// What happens if other sessions use it.
    pub if_locked: IfLocked,
    /// Minimum time that the session holds it, in milliseconds, even if it ends earlier. At most `limit` sessions
    /// begin within any period of this length.
    pub hold_ms: u64,
}

/// What a new session does about others that use its lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum IfLocked {
    /// It waits in line.
    #[default]
    Wait,
    /// It is refused if it would have to wait.
    Refuse,
    /// It cancels its predecessor: the last session that was started with this option or the next.
    Replace,
    /// It cancels its predecessor unless that has begun. Together with a delay, this debounces.
    ReplaceQueued,
}

impl IfLocked {
    /// All options.
    pub const ALL: [Self; 4] = [Self::Wait, Self::Refuse, Self::Replace, Self::ReplaceQueued];

    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::Refuse => "refuse",
            Self::Replace => "replace",
            Self::ReplaceQueued => "replace_queued",
        }
    }

    fn replaces(self) -> bool {
        matches!(self, Self::Replace | Self::ReplaceQueued)
    }
}

/// Who goes first among those that wait. Each level is worth [`limits::PRIORITY_MS`] of waiting, so that nobody waits
/// forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Priority {
    /// Goes first.
    Highest,
    /// Goes before most.
    High,
    /// The default.
    #[default]
    Normal,
    /// Lets most go first.
    Low,
    /// Lets all others go first.
    Lowest,
}

impl Priority {
    /// All priorities, the highest first.
    pub const ALL: [Self; 5] = [Self::Highest, Self::High, Self::Normal, Self::Low, Self::Lowest];

    /// The name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Highest => "highest",
            Self::High => "high",
            Self::Normal => "normal",
            Self::Low => "low",
            Self::Lowest => "lowest",
        }
    }

    /// How much later than those of the highest priority it counts as having come, in milliseconds.
    #[must_use]
    pub fn handicap_ms(self) -> u64 {
        self as u64 * limits::PRIORITY_MS
    }
}

/// A lock. Its row exists while a session holds it, waits for it or can be replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LockRow {
    /// How many sessions may hold it at once.
    pub limit: u32,
    /// Number of sessions that hold it.
    pub holders: u32,
    /// Number of sessions that wait for it.
    pub waiting: u32,
    /// The session that got it last.
    pub holder: SessionId,
    /// No session that waits has an earlier place. Scans start here, behind the rows that others have left.
    pub first: Timestamp,
    /// The session that the next one replaces, if that asks for it. It has not ended.
    pub replaceable: Option<SessionId>,
}

/// A session that has not begun, or a turn that has given up its conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct QueuedRow {
    /// When it may begin, or ask for its lock. Set while that time has not come.
    pub timer: Option<Timestamp>,
    /// Its place among those that wait for its lock: the earliest goes first.
    pub place: Option<Timestamp>,
}

/// The session that got a lock last, if another one would have to wait for it.
pub(crate) fn held_by(tables: &impl Read, tenant: &str, lock: &Lock) -> Option<SessionId> {
    let row = read_lock(tables, tenant, &lock.key).unwrap_or_default();
    let is_free = row.waiting == 0 && row.holders < lock.limit;
    (!is_free).then_some(row.holder)
}

/// Cancels the predecessor of a new session that asks for it, and lets the new one be replaced in its turn.
pub(crate) fn replace<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    start: &StartSession,
    effects: &mut Vec<Effect>,
) {
    let Some(lock) = start.admission.lock.as_ref().filter(|lock| lock.if_locked.replaces()) else { return };
    let mut previous = None;
    change_lock(tables, &start.tenant, &lock.key, |row| previous = row.replaceable.replace(start.session));
    if let Some(previous) = previous
        && let Ok(update) = Update::load(tables, now, previous, effects)
        && (lock.if_locked == IfLocked::Replace || !update.has_begun())
    {
        update.cancel(&alloc::format!("replaced by session {}", start.session));
    }
}

fn read_lock(tables: &impl Read, tenant: &str, key: &str) -> Option<LockRow> {
    match tables.get(&Key::Lock(tenant.into(), key.into())) {
        Some(Row::Lock(row)) => Some(*row),
        _ => None,
    }
}

/// The session that may begin next, if the lock is free and one waits for it.
fn next(tables: &impl Read, tenant: &str, key: &str) -> Option<SessionId> {
    let row = read_lock(tables, tenant, key)?;
    if row.waiting == 0 || row.holders >= row.limit {
        return None;
    }
    let place = |at| Key::LockPlace(tenant.into(), key.into(), at, SessionId::default());
    match tables.scan(&place(row.first), &place(Timestamp(u64::MAX)), 1).pop()? {
        (Key::LockPlace(.., session), _) => Some(session),
        _ => None,
    }
}

/// Lets sessions begin that wait for a lock, as long as it is free.
pub(crate) fn pass_on<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (tenant, key): (&str, &str),
    effects: &mut Vec<Effect>,
) {
    // Each may end at once, and so free the lock again.
    for _ in 0..limits::ADMISSIONS_PER_UPDATE {
        let Some(session) = next(tables, tenant, key) else { return };
        let Ok(mut update) = Update::load(tables, now, session, effects) else { return };
        update.take_turn();
        update.close();
    }
    if let Some(session) = next(tables, tenant, key)
        && let Ok(mut update) = Update::load(tables, now, session, effects)
    {
        // The rest follows when this timer fires.
        let queued = QueuedRow { timer: Some(now), ..update.queued().unwrap_or_default() };
        update.tables.put(Key::Queued(session), Row::Queued(queued));
        update.set_timer(now, TimerKind::Start);
    }
}

/// Like [`pass_on`], for the tenant and the lock that [`Update::close`] has returned, if any.
pub(crate) fn pass_on_freed<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    freed: Option<(String, String)>,
    effects: &mut Vec<Effect>,
) {
    if let Some((tenant, lock)) = freed {
        pass_on(tables, now, (&tenant, &lock), effects);
    }
}

/// The timer at which an ended session gives up its lock, if it still holds it.
fn unlock_timer(tables: &impl Read, id: SessionId, row: &SessionRow) -> Option<Key> {
    let lock = row.admission.lock.as_ref().filter(|lock| lock.hold_ms > 0 && row.status.is_ended())?;
    let timer = Key::Timer(row.began_at().plus_millis(lock.hold_ms), id, TimerKind::Unlock);
    tables.get(&timer).map(|_| timer)
}

/// Gives up the lock of an ended session, because its time is over or the session is about to be removed.
pub(crate) fn unlock<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    (id, row): (SessionId, &SessionRow),
    effects: &mut Vec<Effect>,
) {
    let (Some(timer), Some(lock)) = (unlock_timer(tables, id, row), &row.admission.lock) else { return };
    tables.delete(&timer);
    change_lock(tables, &row.tenant, &lock.key, |row| row.holders -= 1);
    pass_on(tables, now, (&row.tenant, &lock.key), effects);
}

fn change_lock<T: Tables>(tables: &mut T, tenant: &str, key: &str, change: impl FnOnce(&mut LockRow)) {
    let mut row = read_lock(tables, tenant, key).unwrap_or_default();
    change(&mut row);
    let key = Key::Lock(tenant.into(), key.into());
    if row.holders + row.waiting == 0 && row.replaceable.is_none() {
        tables.delete(&key);
    } else {
        tables.put(key, Row::Lock(Box::new(row)));
    }
}

/// Lets a queued session begin without its lock. For replay, where an event shows that it began.
pub(crate) fn begin_without_lock<T: Tables>(tables: &mut T, now: Timestamp, session: SessionId) {
    let mut effects = Vec::new();
    let Ok(mut update) = Update::load(tables, now, session, &mut effects) else { return };
    if !update.has_begun() {
        update.leave();
        update.row.admission.lock = None;
        update.begin_queued();
        update.finish();
    }
}

impl<T: Tables> Update<'_, T> {
    /// Begins a new session, unless it has to wait.
    pub(crate) fn admit(&mut self) {
        let now = self.now;
        let lock = self.row.admission.lock.as_ref().map(|lock| lock.key.clone());
        let Admission { not_before, delay_ms, .. } = self.row.admission;
        let at = now.plus_millis(delay_ms).max(not_before.unwrap_or(now));
        if at > now {
            self.event(None, EventData::SessionQueued { lock, until: Some(at) });
            self.queue_until(at);
        } else if self.take_lock(now) {
            self.begin_session();
        } else {
            self.event(None, EventData::SessionQueued { lock, until: None });
        }
    }

    /// Begins the copy of a session that had not begun, unless it has to wait like its original.
    pub(crate) fn admit_copy(&mut self, not_before: Option<Timestamp>) {
        if let Some(at) = not_before.filter(|at| *at > self.now) {
            self.row.admission.not_before = not_before;
            self.queue_until(at);
        } else if self.take_lock(self.now) {
            self.begin_queued();
        }
    }

    fn queue_until(&mut self, at: Timestamp) {
        self.tables.put(Key::Queued(self.id), Row::Queued(QueuedRow { timer: Some(at), place: None }));
        self.set_timer(at, TimerKind::Start);
    }

    /// Handles the time at which a queued session may begin.
    pub(crate) fn start_is_due(&mut self) {
        let Some(queued) = self.queued() else { return };
        if queued.place.is_some() {
            // The lock is free, and `finish` passes it on.
            self.tables.put(Key::Queued(self.id), Row::Queued(QueuedRow { timer: None, ..queued }));
            return;
        }
        self.tables.delete(&Key::Queued(self.id));
        if self.take_lock(queued.timer.unwrap_or(self.now)) {
            self.begin_queued();
        }
    }

    /// Starts the first steps of a session.
    pub(crate) fn begin_session(&mut self) {
        if let Some(at) = self.deadline() {
            self.set_timer(at, TimerKind::Deadline);
        }
        let root = self.new_scopes(1);
        self.open_scope(root, None, 0, ScopeKind::Root);
    }

    fn begin_queued(&mut self) {
        self.row.admitted_at = Some(self.now);
        self.event(None, EventData::SessionAdmitted);
        self.begin_session();
    }

    /// Whether the session has begun. Before that, it has no scope.
    pub(crate) fn has_begun(&self) -> bool {
        self.row.next_scope.0 > 0
    }

    pub(super) fn queued(&self) -> Option<QueuedRow> {
        match self.tables.get(&Key::Queued(self.id)) {
            Some(Row::Queued(row)) => Some(row),
            _ => None,
        }
    }

    /// Takes the session's lock, or a place among those that wait for it. Returns whether the session may begin.
    pub(crate) fn take_lock(&mut self, since: Timestamp) -> bool {
        let Admission { priority, lock, .. } = &self.row.admission;
        let Some(lock) = lock else { return true };
        let limit = lock.limit;
        let id = self.id;
        if held_by(self.tables, &self.row.tenant, lock).is_none() {
            self.update_lock(|row| {
                *row = LockRow { limit, holders: row.holders + 1, holder: id, ..*row };
            });
            return true;
        }
        let place = since.plus_millis(priority.handicap_ms());
        self.put_place(place);
        self.update_lock(|row| {
            let first = if row.waiting == 0 { place } else { row.first.min(place) };
            *row = LockRow { limit, waiting: row.waiting + 1, first, ..*row };
        });
        false
    }

    pub(super) fn put_place(&mut self, place: Timestamp) {
        self.tables.put(Key::Queued(self.id), Row::Queued(QueuedRow { timer: None, place: Some(place) }));
        if let Some(key) = self.place_key(place) {
            self.tables.expect_none(&key);
            self.tables.put(key, Row::Present);
        }
    }

    /// Lets the session that is next in line begin, or go on.
    fn take_turn(&mut self) {
        let (id, place) = (self.id, self.leave_queue());
        self.update_lock(|row| {
            // All others come later.
            let first = place.unwrap_or(row.first);
            *row = LockRow { holders: row.holders + 1, waiting: row.waiting - 1, holder: id, first, ..*row };
        });
        if self.has_begun() { self.dispatch_held() } else { self.begin_queued() }
    }

    fn place_key(&self, place: Timestamp) -> Option<Key> {
        let lock = self.row.admission.lock.as_ref()?;
        Some(Key::LockPlace(self.row.tenant.clone(), lock.key.clone(), place, self.id))
    }

    pub(super) fn update_lock(&mut self, change: impl FnOnce(&mut LockRow)) {
        if let Some(lock) = &self.row.admission.lock {
            change_lock(self.tables, &self.row.tenant, &lock.key, change);
        }
    }

    /// For a session that goes on after its end: whether it still holds its lock, which it then keeps.
    pub(crate) fn keep_lock(&mut self) -> bool {
        let timer = unlock_timer(self.tables, self.id, &self.row);
        timer.map(|timer| self.tables.delete(&timer)).is_some()
    }

    /// For a session that goes on after its end: lets the next one replace it, unless it has a successor already.
    pub(crate) fn become_replaceable(&mut self) {
        self.update_replaceable(|latest, id| latest.or(Some(id)));
    }

    fn update_replaceable(&mut self, change: fn(Option<SessionId>, SessionId) -> Option<SessionId>) {
        if self.row.admission.lock.as_ref().is_some_and(|lock| lock.if_locked.replaces()) {
            let id = self.id;
            self.update_lock(|row| row.replaceable = change(row.replaceable, id));
        }
    }

    /// Gives up the session's lock, or its place among those that wait.
    pub(crate) fn leave(&mut self) {
        self.update_replaceable(|latest, id| latest.filter(|latest| *latest != id));
        if self.has_begun() && self.place_aside().is_none() {
            let hold_ms = self.row.admission.lock.as_ref().map_or(0, |lock| lock.hold_ms);
            let until = self.row.began_at().plus_millis(hold_ms);
            // An imported session may have begun later than now, by this shard's clock.
            if hold_ms > 0 && until > self.now {
                self.set_timer(until, TimerKind::Unlock);
            } else {
                self.update_lock(|row| row.holders -= 1);
            }
        } else if self.leave_queue().is_some_and(|place| place != QueuedRow::ASIDE) {
            self.update_lock(|row| row.waiting -= 1);
        }
    }

    /// Removes what makes the session wait. Returns the place that it had among those that wait for its lock.
    pub(super) fn leave_queue(&mut self) -> Option<Timestamp> {
        let queued = self.queued()?;
        self.tables.delete(&Key::Queued(self.id));
        if let Some(at) = queued.timer {
            self.tables.delete(&Key::Timer(at, self.id, TimerKind::Start));
        }
        if let Some(key) = queued.place.and_then(|place| self.place_key(place)) {
            self.tables.delete(&key);
        }
        queued.place
    }
}
