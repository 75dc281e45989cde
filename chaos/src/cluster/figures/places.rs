//! Reads every place of a node or a router that reports figures. Between them, they use the ledger's minutes, hours,
//! days and months, in detail and as totals, as the administrator and as each tenant.

use anyhow::ensure;
use machine::Month;
use serde_json::{Map, Value, json};

use super::{
    site::{ADMIN, TENANTS, orchestra, token},
    table::{Columns, Table, text},
    truth::{Figure, Labels, TEAM},
};

const COMPLETIONS: Columns = &[
    ("/n", Figure::Completed),
    ("/failed", Figure::Failed),
    ("/p50", Figure::Completion(50)),
    ("/p95", Figure::Completion(95)),
    ("/p99", Figure::Completion(99)),
];
const SUCCESSES: Columns = &[("/n", Figure::Decided), ("/failed", Figure::Failed)];
const RESPONSES: Columns = &[
    ("/n", Figure::Answered),
    ("/failed", Figure::Unanswered),
    ("/p50", Figure::Response(50)),
    ("/p95", Figure::Response(95)),
    ("/p99", Figure::Response(99)),
];
const COST: Columns = &[("/cost_microusd", Figure::Cost)];
pub(super) const SPENDING: Columns = &[
    ("/cost_microusd", Figure::Cost),
    ("/tokens_in", Figure::TokensIn),
    ("/tokens_out", Figure::TokensOut),
    ("/calls", Figure::Calls),
    ("/interrupted_calls", Figure::Interrupted),
    ("/repeated_attempts", Figure::Repeated),
];
pub(super) const SESSIONS: Columns = &[
    ("/sessions/started", Figure::Started),
    ("/sessions/completed", Figure::Completed),
    ("/sessions/failed", Figure::Failed),
    ("/sessions/canceled", Figure::Canceled),
    ("/sessions/retried", Figure::Retried),
    ("/sessions/p50", Figure::Completion(50)),
    ("/sessions/p95", Figure::Completion(95)),
    ("/sessions/p99", Figure::Completion(99)),
];
const STATS: Columns = &[
    ("/sessions", Figure::Started),
    ("/completed", Figure::Completed),
    ("/failed", Figure::Failed),
    ("/canceled", Figure::Canceled),
    ("/retried", Figure::Retried),
    ("/p50_ms", Figure::Completion(50)),
    ("/p95_ms", Figure::Completion(95)),
    ("/tokens", Figure::Tokens),
    ("/cost_microusd", Figure::Cost),
];
const BUDGETS: Columns = &[("/spent/cost_microusd", Figure::Cost), ("/spent/tokens", Figure::Tokens)];
const OBJECTIVES: [(&str, Columns); 3] =
    [("session completion", COMPLETIONS), ("session success", SUCCESSES), ("agent response, P95", RESPONSES)];

/// An answer of a node, and whose figures it should have.
pub(super) struct Answer {
    pub(super) place: String,
    pub(super) filter: Labels,
    pub(super) body: Value,
}

impl Answer {
    /// An answer to `tenant`. The administrator sees all tenants.
    pub(super) fn new(place: &str, tenant: &str, body: Value) -> Self {
        let filter = (tenant != ADMIN).then(|| ("tenant", tenant.to_owned())).into_iter().collect();
        Self { place: format!("{place} as {tenant}"), filter, body }
    }

    /// The list or the single row at a JSON pointer.
    fn rows(&self, pointer: &str) -> Vec<Value> {
        match self.body.pointer(pointer) {
            Some(Value::Array(rows)) => rows.clone(),
            row => row.cloned().into_iter().collect(),
        }
    }

    /// The table at a JSON pointer.
    pub(super) fn table(&self, pointer: &str, by: &[&'static str], columns: Columns) -> Table {
        let (place, filter) = (format!("{} {pointer}", self.place), self.filter.clone());
        Table { place, filter, by: by.to_vec(), columns, rows: self.rows(pointer) }
    }

    /// The sum of the rows at a JSON pointer, as one row.
    fn sum(&self, pointer: &str, columns: Columns) -> Table {
        let mut table = self.table(pointer, &[], columns);
        let sum =
            |column: &str| table.rows.iter().filter_map(|row| row.pointer(column)?.as_u64()).sum::<u64>();
        let row: Map<_, _> =
            columns.iter().map(|(column, _)| (column[1..].into(), sum(column).into())).collect();
        table.rows = vec![row.into()];
        table
    }

    fn objectives(&self, pointer: &str) -> [Table; 3] {
        OBJECTIVES.map(|(name, columns)| self.table(pointer, &[], columns).only("name", name))
    }

    /// The objectives of each region, which only a router reports.
    fn regions(&self) -> Vec<Table> {
        let mut tables = Vec::new();
        for (index, region) in self.rows("/regions").iter().enumerate() {
            for mut table in self.objectives(&format!("/regions/{index}/objectives")) {
                table.filter.insert("region", text(&region["region"]));
                tables.push(table);
            }
        }
        tables
    }

    /// The objectives and the series of a report.
    fn service_levels(&self) -> impl Iterator<Item = Table> {
        let series = |indicator, by, columns| self.table("/series", by, columns).only("indicator", indicator);
        let agents = &["region", "tenant", "workflow", "role", "provider"][..];
        self.objectives("/objectives").into_iter().chain(self.regions()).chain([
            series("session_completion", &agents[..3], COMPLETIONS),
            series("agent_response", agents, RESPONSES),
            series("agent_response", agents, COST),
        ])
    }
}

/// The rows of a CSV file as objects. Empty fields are null.
fn parse_csv(text: &str) -> anyhow::Result<Vec<Value>> {
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let names = reader.headers()?.clone();
    let value = |field: &str| match field {
        "" => Value::Null,
        _ => serde_json::from_str(field).unwrap_or_else(|_| field.into()),
    };
    let row = |row: csv::StringRecord| names.iter().zip(row.iter().map(value)).collect::<Value>();
    Ok(reader.records().map(|record| record.map(row)).collect::<Result<_, _>>()?)
}

/// All that one node or router reports.
#[derive(Default)]
pub(super) struct Reports {
    pub(super) tables: Vec<Table>,
    /// The reports and statements, which list outages and takeovers.
    pub(super) with_outages: Vec<Answer>,
    /// The row of each call.
    pub(super) calls: Vec<Value>,
}

/// Asks one node or router.
pub(super) struct Reader<'a> {
    http: &'a reqwest::Client,
    url: &'a str,
    reports: Reports,
}

impl<'a> Reader<'a> {
    /// Reads all places. Those that report a calendar month are left out unless `month` has the whole run.
    pub(super) async fn read(
        http: &'a reqwest::Client,
        url: &'a str,
        month: Option<Month>,
    ) -> anyhow::Result<Reports> {
        let mut reader = Self { http, url, reports: Reports::default() };
        reader.read_calls().await?;
        reader.read_service_levels().await?;
        reader.read_series().await?;
        reader.read_cost().await?;
        reader.read_commands().await?;
        if let Some(month) = month {
            reader.read_month(month).await?;
        }
        Ok(reader.reports)
    }

    async fn text(&self, path: &str, tenant: &str) -> anyhow::Result<String> {
        let response = self.http.get(format!("{}{path}", self.url)).bearer_auth(token(tenant)).send().await?;
        let (status, text) = (response.status(), response.text().await?);
        ensure!(status.is_success(), "{path}: {status} {text}");
        Ok(text)
    }

    async fn get(&self, path: &str, tenant: &str) -> anyhow::Result<Answer> {
        Ok(Answer::new(path, tenant, serde_json::from_str(&self.text(path, tenant).await?)?))
    }

    async fn command(&self, words: &str, tenant: &str) -> anyhow::Result<Answer> {
        let arguments: Vec<&str> = words.split(' ').chain(["--output", "json"]).collect();
        let printed = orchestra(self.url, tenant, &arguments).await?;
        Ok(Answer::new(words, tenant, serde_json::from_str(&printed)?))
    }

    fn add_report(&mut self, report: Answer) {
        self.reports.tables.extend(report.service_levels().chain([report.table("/cost", &[], SPENDING)]));
        self.reports.with_outages.push(report);
    }

    async fn read_calls(&mut self) -> anyhow::Result<()> {
        let mut cursor = String::new();
        loop {
            let page = self.get(&format!("/v1/sla/calls?window=30d&limit=400{cursor}"), ADMIN).await?;
            self.reports.calls.extend(page.rows("/calls"));
            let Some(next) = page.body["next_cursor"].as_str() else { return Ok(()) };
            cursor = format!("&cursor={next}");
        }
    }

    async fn read_service_levels(&mut self) -> anyhow::Result<()> {
        for (window, tenant) in [("1h", ADMIN), ("24h", TENANTS[0])] {
            let report = self.get(&format!("/v1/sla?window={window}"), tenant).await?;
            self.add_report(report);
        }
        let path = "/v1/sla?window=30d&format=csv";
        let rows = parse_csv(&self.text(path, ADMIN).await?)?;
        let (mut objectives, series): (Vec<Value>, Vec<Value>) =
            rows.into_iter().partition(|row| !row["objective"].is_null());
        objectives.retain(|row| row["region"].is_null());
        objectives.iter_mut().for_each(|row| row["name"] = row["objective"].take());
        let csv = Answer::new(path, ADMIN, json!({"objectives": objectives, "series": series}));
        self.reports.tables.extend(csv.service_levels());

        let history = self.get("/v1/sla/history?objective=session%20success&window=1h", ADMIN).await?;
        self.reports
            .tables
            .push(history.sum("/points", &[("/n", Figure::Decided), ("/missed", Figure::Failed)]));
        let history = self.get("/v1/sla/history?objective=session%20completion", TENANTS[1]).await?;
        self.reports.tables.push(history.sum("/histogram", &COMPLETIONS[..1]));
        Ok(())
    }

    async fn read_series(&mut self) -> anyhow::Result<()> {
        let (sessions, agents) = (("session_completion", COMPLETIONS), ("agent_response", RESPONSES));
        for ((indicator, columns), by, window, tenant) in [
            (sessions, "version", "1h", ADMIN),
            (sessions, TEAM, "30d", TENANTS[0]),
            (agents, "provider", "1h", TENANTS[1]),
            (agents, "model", "24h", ADMIN),
            (agents, "workflow", "30d", ADMIN),
        ] {
            let path = format!("/v1/sla/series?indicator={indicator}&by={by}&window={window}");
            let (trend, tables) = (self.get(&path, tenant).await?, &mut self.reports.tables);
            for columns in [columns].into_iter().chain((indicator == agents.0).then_some(SPENDING)) {
                tables.extend([trend.table("/total", &[], columns), trend.table("/groups", &[by], columns)]);
                tables.push(trend.sum("/total/points", &columns[..2]));
            }
            if by == "workflow" {
                let columns = &[("/cost_with_children_microusd", Figure::Cost)];
                let mut parent = trend.table("/groups", &[], columns).only("name", "report");
                parent.filter.insert("root_workflow", "report".to_owned());
                tables.push(parent);
            }
        }
        Ok(())
    }

    async fn read_cost(&mut self) -> anyhow::Result<()> {
        let by = ["tenant", "workflow", "version", "root_workflow", TEAM];
        let cost = self.get(&format!("/v1/sla/cost?window=30d&by={}", by.join(",")), ADMIN).await?;
        for columns in [SPENDING, SESSIONS] {
            self.reports
                .tables
                .extend([cost.table("/total", &[], columns), cost.table("/groups", &by, columns)]);
        }

        let path = "/v1/sla/cost?window=24h&by=role,provider,model&format=csv";
        let csv = Answer::new(path, TENANTS[0], parse_csv(&self.text(path, TENANTS[0]).await?)?.into());
        self.reports
            .tables
            .push(csv.table("", &["role", "provider", "model"], SPENDING).only("row", "group"));
        self.reports.tables.push(csv.table("", &[], SPENDING).only("row", "total"));
        Ok(())
    }

    async fn read_commands(&mut self) -> anyhow::Result<()> {
        let (report, stats) = tokio::try_join!(
            self.command("sla report --window 3d", TENANTS[1]),
            self.command("sessions stats", TENANTS[0])
        )?;
        self.add_report(report);
        self.reports.tables.push(stats.table("/workflows", &["workflow", "version"], STATS));
        Ok(())
    }

    async fn read_month(&mut self, month: Month) -> anyhow::Result<()> {
        let report = self.get("/v1/sla", ADMIN).await?;
        self.add_report(report);
        let budgets = self.get("/v1/budgets?all_tenants=true", ADMIN).await?;
        // Each region has budgets of its own, which a router lists side by side.
        let is_merged = budgets.body["budgets"][0]["region"].is_string();
        let by = if is_merged { &["tenant", "region"][..] } else { &["tenant"] };
        self.reports.tables.push(budgets.table("/budgets", by, BUDGETS));
        for tenant in TENANTS {
            let statement = self.get(&format!("/v1/sla/statement?month={month}"), tenant).await?;
            let tables = &mut self.reports.tables;
            for columns in [SPENDING, SESSIONS] {
                tables.push(statement.table("/total", &[], columns));
                tables.push(statement.table("/workflows", &["workflow"], columns));
            }
            tables.push(statement.table("/models", &["provider", "model"], SPENDING));
            tables.extend(statement.objectives("/objectives"));
            self.reports.with_outages.push(statement);
        }
        Ok(())
    }
}
