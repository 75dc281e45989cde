//! Values of the quotas, status and tallies of tenants.

use ids::{NamespaceId, SessionId, Timestamp};
use machine::{
    Command, Key, Quota, QuotaLimits, Row, Tally, TallyCursor, TenantRow, TenantStatus, TenantUpdate,
};

pub(crate) fn commands() -> Vec<Command> {
    use TenantStatus::{Active, Deleted, Deleting, Suspended};
    let mut updates = [Active, Suspended, Deleting, Deleted].map(TenantUpdate::SetStatus).to_vec();
    updates
        .extend([TenantUpdate::SetQuotas(Quota::ALL.into_iter().zip(0..).collect()), TenantUpdate::Forget]);
    let command = |update| Command::Tenant { tenant: "t".into(), update };
    updates.into_iter().map(command).chain([Command::Tally]).collect()
}

pub(crate) fn rows(session: SessionId) -> Vec<(Key, Row)> {
    let limits = QuotaLimits::default().with([(Quota::Workers, 701)]);
    let tenant = TenantRow { limits, status: TenantStatus::Suspended, since: Timestamp(702) };
    let tally = Tally { sessions: 703, records: 704, bytes: 705, started: 706 };
    let cursors = [
        TallyCursor::Session(session),
        TallyCursor::Namespace(NamespaceId(707)),
        TallyCursor::Conversation("t".into(), "c".into()),
        TallyCursor::End,
    ];
    let mut all = vec![
        (Key::Tenant("t".into()), Row::Tenant(Box::new(tenant))),
        (Key::Tally("t".into()), Row::Tally(tally)),
    ];
    all.extend(cursors.map(|cursor| (Key::TallyCursor, Row::TallyCursor(Box::new(cursor)))));
    all
}
