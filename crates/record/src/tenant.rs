//! The quotas, status and tallies of tenants.

use ids::{NamespaceId, Timestamp};
use machine::{Command, Quota, QuotaLimits, Tally, TallyCursor, TenantRow, TenantStatus, TenantUpdate};

use super::{
    common::{session, to_session},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, Empty, tally_cursor::Next, update_tenant::Update},
};

pub(super) fn encode_update(tenant: &str, update: &TenantUpdate) -> storage::UpdateTenant {
    let update = match update {
        TenantUpdate::SetQuotas(changes) => Update::SetQuotas(encode_limits(changes.iter().copied())),
        TenantUpdate::SetStatus(status) => Update::SetStatus(encode_status(*status)),
        TenantUpdate::Forget => Update::Forget(Empty {}),
        TenantUpdate::ResetBudgetKey(key) => Update::ResetBudgetKey(key.clone()),
    };
    storage::UpdateTenant { tenant: tenant.into(), update: Some(update) }
}

pub(super) fn decode_update(message: storage::UpdateTenant) -> Result<Command, Error> {
    let update = match message.update.ok_or_else(|| missing("an update of a tenant"))? {
        Update::SetQuotas(changes) => TenantUpdate::SetQuotas(decode_limits(&changes)?),
        Update::SetStatus(status) => TenantUpdate::SetStatus(decode_status(status)?),
        Update::Forget(Empty {}) => TenantUpdate::Forget,
        Update::ResetBudgetKey(key) => TenantUpdate::ResetBudgetKey(key),
    };
    Ok(Command::Tenant { tenant: message.tenant, update })
}

pub(super) fn encode_row(row: &TenantRow) -> storage::TenantRow {
    storage::TenantRow {
        limits: Some(encode_limits(row.limits.iter())),
        status: encode_status(row.status),
        since: row.since.0,
    }
}

pub(super) fn decode_row(row: storage::TenantRow) -> Result<TenantRow, Error> {
    let limits = QuotaLimits::default().with(decode_limits(&row.limits.unwrap_or_default())?);
    Ok(TenantRow { limits, status: decode_status(row.status)?, since: Timestamp(row.since) })
}

pub(super) fn encode_tally(tally: Tally) -> storage::TallyRow {
    let Tally { sessions, records, bytes, started } = tally;
    storage::TallyRow { sessions, records, bytes, started }
}

pub(super) fn decode_tally(row: storage::TallyRow) -> Tally {
    let storage::TallyRow { sessions, records, bytes, started } = row;
    Tally { sessions, records, bytes, started }
}

pub(super) fn encode_cursor(cursor: &TallyCursor) -> storage::TallyCursor {
    let (next, tenant) = match cursor {
        TallyCursor::Session(id) => (Next::Session(session(*id)), String::new()),
        TallyCursor::Namespace(id) => (Next::Namespace(id.0), String::new()),
        TallyCursor::Conversation(tenant, name) => (Next::Conversation(name.clone()), tenant.clone()),
        TallyCursor::End => (Next::End(Empty {}), String::new()),
    };
    storage::TallyCursor { tenant, next: Some(next) }
}

pub(super) fn decode_cursor(cursor: storage::TallyCursor) -> Result<TallyCursor, Error> {
    Ok(match cursor.next.ok_or_else(|| missing("the cursor of the tallies"))? {
        Next::Session(id) => TallyCursor::Session(to_session(&id)?),
        Next::Namespace(id) => TallyCursor::Namespace(NamespaceId(id)),
        Next::Conversation(name) => TallyCursor::Conversation(cursor.tenant, name),
        Next::End(Empty {}) => TallyCursor::End,
    })
}

fn encode_limits(limits: impl Iterator<Item = (Quota, u64)>) -> storage::QuotaLimits {
    let limit = |(quota, limit): (Quota, u64)| storage::QuotaLimit { quota: quota.name().into(), limit };
    storage::QuotaLimits { limits: limits.map(limit).collect() }
}

fn decode_limits(message: &storage::QuotaLimits) -> Result<Vec<(Quota, u64)>, Error> {
    let limit = |of: &storage::QuotaLimit| {
        let quota = Quota::ALL.into_iter().find(|quota| quota.name() == of.quota);
        quota.map(|quota| (quota, of.limit)).ok_or_else(|| missing("a quota"))
    };
    message.limits.iter().map(limit).collect()
}

fn encode_status(status: TenantStatus) -> i32 {
    let stored = match status {
        TenantStatus::Active => storage::TenantStatus::Active,
        TenantStatus::Suspended => storage::TenantStatus::Suspended,
        TenantStatus::Deleting => storage::TenantStatus::Deleting,
        TenantStatus::Deleted => storage::TenantStatus::Deleted,
    };
    stored.into()
}

fn decode_status(status: i32) -> Result<TenantStatus, Error> {
    match storage::TenantStatus::try_from(status) {
        Ok(storage::TenantStatus::Active) => Ok(TenantStatus::Active),
        Ok(storage::TenantStatus::Suspended) => Ok(TenantStatus::Suspended),
        Ok(storage::TenantStatus::Deleting) => Ok(TenantStatus::Deleting),
        Ok(storage::TenantStatus::Deleted) => Ok(TenantStatus::Deleted),
        Ok(storage::TenantStatus::Unspecified) | Err(_) => Err(missing("the status of a tenant")),
    }
}
