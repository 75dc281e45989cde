//! The owners of a shard.

use ids::{Epoch, Timestamp};
use machine::{MoveCause, Succession, Tenure};

use super::common::{optional_u128, to_optional_u128};
use proto::{
    envelope::Error,
    storage::{self, succession::Cause, tenures_row},
};

pub(super) fn encode_succession(succession: &Succession) -> storage::Succession {
    let cause = match succession.cause {
        MoveCause::Unknown => Cause::Unknown,
        MoveCause::Handover => Cause::Handover,
        MoveCause::Forced => Cause::Forced,
        MoveCause::Failover => Cause::Failover,
        MoveCause::Automatic => Cause::Automatic,
    };
    storage::Succession { location: succession.location.clone(), cause: cause.into() }
}

pub(super) fn decode_succession(succession: storage::Succession) -> Succession {
    let cause = match succession.cause() {
        Cause::Unknown => MoveCause::Unknown,
        Cause::Handover => MoveCause::Handover,
        Cause::Forced => MoveCause::Forced,
        Cause::Failover => MoveCause::Failover,
        Cause::Automatic => MoveCause::Automatic,
    };
    Succession { location: succession.location, cause }
}

pub(super) fn encode_row(tenures: &[Tenure]) -> storage::TenuresRow {
    let encode = |tenure: &Tenure| tenures_row::Tenure {
        since: tenure.since.0,
        epoch: tenure.epoch.0,
        owner: optional_u128(tenure.owner),
        succession: Some(encode_succession(&tenure.succession)),
        drained: tenure.drained.clone(),
    };
    storage::TenuresRow { tenures: tenures.iter().map(encode).collect() }
}

pub(super) fn decode_row(row: storage::TenuresRow) -> Result<Vec<Tenure>, Error> {
    let decode = |tenure: tenures_row::Tenure| {
        Ok(Tenure {
            since: Timestamp(tenure.since),
            epoch: Epoch(tenure.epoch),
            owner: to_optional_u128(&tenure.owner)?,
            succession: decode_succession(tenure.succession.unwrap_or_default()),
            drained: tenure.drained,
        })
    };
    row.tenures.into_iter().map(decode).collect()
}
