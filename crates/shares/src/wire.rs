//! Converts between the messages of nodes and their witness, and what they mean.

use geo::{Grant, Report};
use machine::{Month, Quota};
use proto::peer::{LimitedResource, limited_resource, shares_answer, shares_question};

use crate::resource::{Kind, Resource};

/// The message of a resource.
#[must_use]
pub fn resource(resource: &Resource) -> LimitedResource {
    let kind = match &resource.kind {
        Kind::Tokens(month) => limited_resource::Kind::Tokens(month.0),
        Kind::Cost(month) => limited_resource::Kind::Cost(month.0),
        Kind::Quota(quota) => limited_resource::Kind::Quota(quota.name().to_owned()),
        Kind::Queue(name) => limited_resource::Kind::Queue(name.clone()),
    };
    LimitedResource { tenant: resource.tenant.clone(), kind: Some(kind) }
}

/// `None` for a kind of a later release.
pub(crate) fn to_resource(message: LimitedResource) -> Option<Resource> {
    let kind = match message.kind? {
        limited_resource::Kind::Tokens(month) => Kind::Tokens(Month(month)),
        limited_resource::Kind::Cost(month) => Kind::Cost(Month(month)),
        limited_resource::Kind::Quota(name) => {
            Kind::Quota(Quota::ALL.into_iter().find(|of| of.name() == name)?)
        }
        limited_resource::Kind::Queue(name) => Kind::Queue(name),
    };
    Some(Resource { tenant: message.tenant, kind })
}

pub(crate) fn report(of: &Resource, report: Report) -> shares_question::Report {
    let Report { limit, used, own, claimed, need, demand, capacity, held, is_active } = report;
    let resource = Some(resource(of));
    shares_question::Report { resource, limit, used, own, claimed, need, demand, capacity, held, is_active }
}

/// A report with its resource. `None` for a kind of a later release.
#[must_use]
pub fn to_report(message: shares_question::Report) -> Option<(Resource, Report)> {
    let shares_question::Report {
        resource,
        limit,
        used,
        own,
        claimed,
        need,
        demand,
        capacity,
        held,
        is_active,
    } = message;
    Some((
        to_resource(resource?)?,
        Report { limit, used, own, claimed, need, demand, capacity, held, is_active },
    ))
}

/// The message of a grant.
#[must_use]
pub fn grant(grant: Grant) -> shares_answer::Grant {
    let Grant { share, elsewhere, is_complete, is_renewal, is_recall } = grant;
    shares_answer::Grant { share, elsewhere, is_complete, is_renewal, is_recall }
}

pub(crate) fn to_grant(message: shares_answer::Grant) -> Grant {
    let shares_answer::Grant { share, elsewhere, is_complete, is_renewal, is_recall } = message;
    Grant { share, elsewhere, is_complete, is_renewal, is_recall }
}
