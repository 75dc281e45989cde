//! The options by which the commands of `sla` select a period and a tenant.

use clap::Args;

#[derive(Debug, Args)]
pub(super) struct Scope {
    /// The period: 1m, 5m, 30m, 1h, 6h, 24h, 3d or 30d up to now, `month` (of the calendar, UTC), or a month such as
    /// 2027-01.
    #[arg(long, conflicts_with_all = ["month", "since", "until"])]
    pub(super) window: Option<String>,
    /// The period: a calendar month in UTC, such as 2027-01.
    #[arg(long, value_parser = month, conflicts_with_all = ["since", "until"])]
    pub(super) month: Option<String>,
    /// The beginning of the period: a date in UTC, or a time in RFC 3339.
    #[arg(long, value_name = "TIME")]
    pub(super) since: Option<String>,
    /// The end of the period, which is not included; by default, now.
    #[arg(long, value_name = "TIME", requires = "since")]
    pub(super) until: Option<String>,
    /// Only this tenant. By default all if the token may read them, and otherwise its own.
    #[arg(long)]
    pub(super) tenant: Option<String>,
}

/// Parses a calendar month.
pub(super) fn month(text: &str) -> Result<String, &'static str> {
    api::statement::check_month(text).map(|()| text.to_owned())
}
