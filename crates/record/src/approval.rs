//! The rules of approvals, and those who decide them.

use machine::{ApprovalRule, Approver};

use super::common::to_u16;
use proto::{envelope::Error, storage};

pub(super) fn encode_approver(approver: &Approver) -> Box<storage::Approver> {
    let Approver { subject, role, credential } = approver.clone();
    Box::new(storage::Approver { subject, role, credential })
}

pub(super) fn decode_approver(approver: storage::Approver) -> Box<Approver> {
    let storage::Approver { subject, role, credential } = approver;
    Box::new(Approver { subject, role, credential })
}

pub(super) fn encode_rule(rule: &ApprovalRule) -> storage::ApprovalRule {
    let ApprovalRule { role, excludes_starter, count } = rule.clone();
    storage::ApprovalRule { role, excludes_starter, count: count.into() }
}

pub(super) fn decode_rule(rule: storage::ApprovalRule) -> Result<Box<ApprovalRule>, Error> {
    let storage::ApprovalRule { role, excludes_starter, count } = rule;
    Ok(Box::new(ApprovalRule { role, excludes_starter, count: to_u16(count)? }))
}
