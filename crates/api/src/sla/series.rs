//! An indicator or an objective over time.

use std::borrow::Cow;

use ids::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sla::{
    Detail, Indicator, Measured, Objective, Period, PeriodBounds, SeriesRef, Window,
    report::{self, Point},
    trend::{DurationBucket, Grouping, Request},
};

use crate::error::{ApiError, Result};

/// Number of groups in a page, unless the query has a limit.
const GROUPS: usize = 50;
/// Maximum number of groups in a page.
const GROUPS_MAX: usize = 1_000;

/// Selects measurements, and how they are grouped.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SeriesQuery {
    /// Name of an objective, whose measurements are compared with its target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objective: Option<String>,
    /// Instead of an objective: an indicator.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = Indicator::ALL.map(Indicator::name)))]
    pub indicator: Option<String>,
    /// The window; by default, that of the objective, or `24h`. It is
    /// `1m`, `5m`, `30m`, `1h`, `6h`, `24h`, `3d`, `30d`, `month` (the current calendar month in UTC), or a month such
    /// as `2027-01`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of `window`: the start of a range, as a date in UTC or an RFC 3339 time. It may be a full hour within
    /// the last 48 hours, and a full minute within the last two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end of that range, exclusive; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// The label by which the measurements are grouped: `region`, `tenant`, `workflow`, `version`, `root_workflow`,
    /// `role`, `provider`, `model`, or `label:NAME` for a label of sessions that `sla.labels` declares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<Grouping>,
    /// Only the measurements of this tenant. Another one than the caller's needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Only those of this workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Only those of this version of a workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Only those of this provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// Only those of this model.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Only those of agents with this role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// Maximum number of groups, from 1 to 1,000; by default, 50.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Number of groups to skip.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offset: Option<usize>,
    /// `false` leaves out the figures of each slot, which makes a long period quicker to read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub points: Option<bool>,
}

impl SeriesQuery {
    /// The period that it names, if any.
    ///
    /// # Errors
    ///
    /// The period is malformed, or is not kept.
    pub fn period(&self, now: Timestamp) -> Result<Option<Period>> {
        Ok(Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?)
    }

    /// The kind of cell that has the labels which it selects and groups by, apart from those of its objective.
    #[must_use]
    pub fn detail(&self) -> Detail {
        let is_detailed = self.workflow.is_some() || self.version.is_some() || self.model.is_some();
        if is_detailed { Detail::Full } else { self.by.as_ref().map_or(Detail::Totals, Grouping::detail) }
    }

    /// The trend that it asks for, given these objectives.
    ///
    /// # Errors
    ///
    /// It does not name exactly one objective or indicator that exists, or one of its parameters is invalid.
    pub fn request<'a>(&'a self, objectives: &'a [Objective], now: Timestamp) -> Result<Request<'a>> {
        let (indicator, objective) = match (&self.objective, &self.indicator) {
            (Some(name), None) => {
                find(objectives, name).map(|objective| (objective.indicator, Some(objective)))?
            }
            (None, Some(name)) => (parse_indicator(name)?, None),
            _ => return Err(ApiError::invalid("query: expected exactly one of `objective` and `indicator`")),
        };
        if self.version == Some(0) {
            return Err(ApiError::invalid("version: expected 1 or more; found 0"));
        }
        let (offset, limit) = (self.offset.unwrap_or(0), self.limit.unwrap_or(GROUPS));
        if !(1..=GROUPS_MAX).contains(&limit) {
            return Err(ApiError::invalid(format!("limit: expected 1 to {GROUPS_MAX}; found {limit}")));
        }
        let [tenant, workflow, provider, model, role] =
            [&self.tenant, &self.workflow, &self.provider, &self.model, &self.role]
                .map(|label| label.as_deref().unwrap_or(""));
        let version = self.version.unwrap_or(0);
        let own = objective.map_or(Window::Day, |objective| objective.window);
        Ok(Request {
            filter: SeriesRef {
                tenant,
                workflow,
                version,
                provider,
                model,
                role,
                ..SeriesRef::new(indicator)
            },
            objective,
            by: self.by.as_ref(),
            period: self.period(now)?.unwrap_or_else(|| own.period(now)),
            page: offset..offset.saturating_add(limit),
            has_points: self.points.unwrap_or(true),
        })
    }
}

fn find<'a>(objectives: &'a [Objective], name: &str) -> Result<&'a Objective> {
    let objective = objectives.iter().find(|objective| objective.name == name);
    objective.ok_or_else(|| ApiError::not_found(format!("objective {name:?}")))
}

pub(super) fn parse_indicator(name: &str) -> Result<Indicator> {
    Indicator::named(name).ok_or_else(|| {
        let known = Indicator::ALL.map(Indicator::name).join(", ");
        ApiError::invalid(format!("indicator: expected one of {known}; found {name:?}"))
    })
}

/// Selects an objective and a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// Name of the objective.
    pub objective: String,
    /// The window, instead of the objective's own:
    /// `1m`, `5m`, `30m`, `1h`, `6h`, `24h`, `3d`, `30d`, `month` (the current calendar month in UTC), or a month such
    /// as `2027-01`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// Instead of `window`: the start of a range, as a date in UTC or an RFC 3339 time. It may be a full hour within
    /// the last 48 hours, and a full minute within the last two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The end of that range, exclusive; by default, now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// Only the measurements of this tenant. Another one than the caller's needs the right `tenants.read`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

impl HistoryQuery {
    /// The period that it names, if any.
    ///
    /// # Errors
    ///
    /// The period is malformed, or is not kept.
    pub fn period(&self, now: Timestamp) -> Result<Option<Period>> {
        Ok(Period::parse(self.window.as_deref(), self.since.as_deref(), self.until.as_deref(), now)?)
    }

    /// The objective that it names among these, and the period to read.
    ///
    /// # Errors
    ///
    /// The period is invalid, or no objective has the name.
    pub fn select<'a>(&self, objectives: &'a [Objective], now: Timestamp) -> Result<(&'a Objective, Period)> {
        let (period, objective) = (self.period(now)?, find(objectives, &self.objective)?);
        Ok((objective, period.unwrap_or_else(|| objective.window.period(now)).by_slot()))
    }
}

/// How an objective was met over time.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ObjectiveHistory {
    /// Name of the objective.
    pub objective: String,
    /// The window that the history covers.
    pub window: Cow<'static, str>,
    /// The bounds of `window`.
    #[serde(default)]
    pub period: Option<PeriodBounds>,
    /// The length of a time slot.
    pub slot_seconds: u32,
    /// The slots, oldest first.
    pub points: Vec<Point>,
    /// The durations of the whole window.
    pub histogram: Vec<DurationBucket>,
    /// Nodes that did not respond, so that their own measurements are missing.
    pub nodes_missing: Vec<u64>,
    /// At a router: the regions that take no requests, and are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

impl ObjectiveHistory {
    /// The history of an objective in a period, with nothing missing.
    ///
    /// # Errors
    ///
    /// The period ends before the records begin.
    pub fn new(objective: &Objective, period: Period, measured: &Measured) -> Result<Self> {
        measured.check(period)?;
        let (points, whole) = report::history(objective, period, measured);
        Ok(Self {
            objective: objective.name.clone(),
            window: period.name(),
            period: Some(period.bounds()),
            slot_seconds: period.slot_seconds(),
            points,
            histogram: DurationBucket::all(&whole),
            nodes_missing: Vec::new(),
            missing_regions: Vec::new(),
        })
    }
}
