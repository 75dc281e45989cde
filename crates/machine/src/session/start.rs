//! `StartSession`: starts a session.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use ids::{Digest, ScopeId, Seq, Timestamp};

use crate::{
    Effect, EffectKeys, EventData, Feature, IdempotencyRow, Key, Outcome, Refusal, Row, SessionLimits,
    SessionRow, SessionStatus, SessionUsage, StartSession, Tables, Tree, Usage,
    apply::{Result, check_len, check_value},
    catalog::reference_definition,
    chunk::holding::check_room,
    is_chunked,
    ledger::{Account, account},
    limits, origin,
    session::{
        admission::{IfLocked, held_by, replace},
        update::Update,
    },
    sketch,
    staging::is_staged,
    trial,
};

pub(crate) fn start<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    start: &StartSession,
    effects: &mut Vec<Effect>,
) -> Result {
    let keys = EffectKeys { root: start.session, branch: 0, numbered_scopes: 0 };
    let keys = tables.shard().has(Feature::LastingEffects).then(|| Arc::new(keys));
    start_in(tables, now, start, (None, keys), effects)
}

/// Starts a session, as a child if it has a `tree`.
pub(crate) fn start_in<T: Tables>(
    tables: &mut T,
    now: Timestamp,
    start: &StartSession,
    (tree, keys): (Option<Box<Tree>>, Option<Arc<EffectKeys>>),
    effects: &mut Vec<Effect>,
) -> Result {
    check(start)?;
    let id = start.session;
    let key = start.idempotency.as_ref().map(|idempotency| {
        Key::Idempotency(start.tenant.clone(), idempotency.lock_key.clone(), idempotency.key.clone())
    });
    if let (Some(key), Some(idempotency)) = (&key, &start.idempotency)
        && let Some(Row::Idempotency(used)) = tables.get(key)
    {
        return if used.fingerprint == idempotency.fingerprint {
            Ok(Outcome::Started { session: used.session, created: false })
        } else {
            Err(Refusal::KeyReused(used.session))
        };
    }
    if let Some(row) = tables.session(id) {
        return if is_same_request(tables, &row, start) {
            Ok(Outcome::Started { session: id, created: false })
        } else {
            Err(Refusal::IdReused(id))
        };
    }
    if is_staged(&*tables, id) {
        return Err(Refusal::IdReused(id));
    }
    if let Some(lock) = start.admission.lock.as_ref().filter(|lock| lock.if_locked == IfLocked::Refuse)
        && let Some(holder) = held_by(tables, &start.tenant, lock)
    {
        return Err(Refusal::Locked(holder));
    }
    // No workflow has a limit below the size of a value without chunks.
    if is_chunked(&start.input)
        && let Some(definition) = tables.definition(start.definition)
    {
        let limits = definition.limits.tightened(&start.limits);
        check_room(&*tables, (id, &limits, 0), core::iter::once(&start.input))?;
    }
    let own_trial = start.admission.trial.as_deref().filter(|_| tree.is_none());
    let original = own_trial.map(|own| trial::listed(&*tables, start, own)).transpose()?;
    let definition =
        reference_definition(tables, start.definition).ok_or(Refusal::UnknownDefinition(start.definition))?;
    if let Some((own, original)) = own_trial.zip(original) {
        trial::put_original(tables, own, original);
    }
    replace(tables, now, start, effects);
    origin::record_start(tables, now);

    let mut row = SessionRow {
        tenant: start.tenant.clone(),
        workflow: start.workflow.clone(),
        definition: start.definition,
        status: SessionStatus::Queued,
        created_at: now,
        admitted_at: None,
        extended_ms: 0,
        updated_at: now,
        ended_at: None,
        next_seq: Seq(0),
        head: Digest::default(),
        next_scope: ScopeId(0),
        usage: SessionUsage::default(),
        limits: definition.limits.tightened(&start.limits),
        active: 0,
        waiting: 0,
        buffered_signals: 0,
        error: None,
        labels: start.labels.clone(),
        durability: start.durability,
        idempotency: start.idempotency.clone().map(Arc::new),
        admission: start.admission.clone(),
        tree,
        corrections: None,
        keys: keys.clone(),
        first_approval: None,
        pins: Vec::new(),
        review: None,
        stopped: Usage::default(),
        account: Account::default(),
    };
    row.account = account::open(&*tables, &row, start.version);
    if let (Some(key), Some(idempotency)) = (key, &start.idempotency) {
        let used = IdempotencyRow { session: id, fingerprint: idempotency.fingerprint };
        tables.put(key, Row::Idempotency(Box::new(used)));
    }
    let index = sketch::index_key(id, &row);
    tables.expect_none(&index);
    let sketch = sketch::index_row(&*tables, &row);
    tables.put(index, sketch);
    let mut update = Update::new(tables, now, id, row, definition, effects);
    update.event(
        None,
        EventData::SessionStarted {
            tenant: start.tenant.clone(),
            workflow: start.workflow.clone(),
            definition: start.definition,
            input: start.input.clone(),
            keys,
        },
    );
    update.admit();
    update.finish();
    Ok(Outcome::Started { session: id, created: true })
}

pub(crate) fn check(start: &StartSession) -> core::result::Result<(), Refusal> {
    check_value("input", &start.input)?;
    check_len("tenant", start.tenant.len(), limits::NAME_BYTES_MAX)?;
    check_len("workflow", start.workflow.len(), limits::NAME_BYTES_MAX)?;
    check_len("labels", start.labels.len(), limits::LABELS_MAX)?;
    for (key, value) in &start.labels {
        check_len("label", key.len().max(value.len()), limits::NAME_BYTES_MAX)?;
    }
    if let Some(idempotency) = &start.idempotency {
        check_len("idempotency key", idempotency.key.len(), limits::NAME_BYTES_MAX)?;
        check_len("lock key", idempotency.lock_key.len(), limits::NAME_BYTES_MAX)?;
    }
    check_len("fairness key", start.admission.fairness_key.len(), limits::NAME_BYTES_MAX)?;
    for budget in &start.admission.budgets {
        check_len("budget key", budget.key.len(), limits::NAME_BYTES_MAX)?;
    }
    if let Some(lock) = &start.admission.lock {
        check_len("lock key", lock.key.len(), limits::NAME_BYTES_MAX)?;
        check_len("limit of the lock", lock.limit as usize, limits::LOCK_HOLDERS_MAX)?;
    }
    Ok(())
}

/// Whether the existing session with this id was started by the same request.
fn is_same_request(tables: &impl Tables, row: &SessionRow, start: &StartSession) -> bool {
    let Some(Row::Event(first, _)) = tables.get(&Key::Event(start.session, Seq(0))) else { return false };
    row.tenant == start.tenant
        && row.first_definition() == start.definition
        && first.data.value() == Some(&start.input)
}

impl SessionLimits {
    /// The tighter of each pair of limits; 0 means no limit.
    pub(crate) fn tightened(&self, other: &Self) -> Self {
        fn tighter<N: Ord + Default>(a: N, b: N) -> N {
            if a == N::default() || (b != N::default() && b < a) { b } else { a }
        }
        Self {
            steps: tighter(self.steps, other.steps),
            tokens: tighter(self.tokens, other.tokens),
            cost_microusd: tighter(self.cost_microusd, other.cost_microusd),
            iterations: tighter(self.iterations, other.iterations),
            duration_ms: tighter(self.duration_ms, other.duration_ms),
            bytes: tighter(self.bytes, other.bytes),
            on_exceeded: other.on_exceeded.or(self.on_exceeded),
            decide_within_ms: tighter(self.decide_within_ms, other.decide_within_ms),
        }
    }
}
