//! What each region uses of the limits of tenants.

use ids::RegionId;
use machine::{Month, RegionUse};
use proto::{
    envelope::Error,
    storage::{RecordRegionUse, RegionUseRow, record_region_use::Resource, region_use_row::Region},
};

use super::missing;

pub(super) fn encode_row(regions: &[(RegionId, u64)]) -> RegionUseRow {
    let encode = |&(region, used): &(RegionId, u64)| Region { number: region.0.into(), used };
    RegionUseRow { regions: regions.iter().map(encode).collect() }
}

pub(super) fn decode_row(row: RegionUseRow) -> Result<Vec<(RegionId, u64)>, Error> {
    let decode = |Region { number, used }| {
        let number = u16::try_from(number).map_err(|_| missing("the number of a region"))?;
        Ok((RegionId(number), used))
    };
    row.regions.into_iter().map(decode).collect()
}

pub(super) fn encode_command(uses: &[RegionUse]) -> RecordRegionUse {
    let encode = |of: &RegionUse| Resource {
        month: of.month.0,
        name: of.name.clone(),
        row: Some(encode_row(&of.regions)),
    };
    RecordRegionUse { resources: uses.iter().map(encode).collect() }
}

pub(super) fn decode_command(command: RecordRegionUse) -> Result<Vec<RegionUse>, Error> {
    let decode = |Resource { month, name, row }| {
        Ok(RegionUse { month: Month(month), name, regions: decode_row(row.unwrap_or_default())? })
    };
    command.resources.into_iter().map(decode).collect()
}
