//! Cost, calls and statements in the format that a client has asked for.

use api::{
    ApiError,
    cost::{BilledCallPage, BilledCallsQuery, CostReport},
    sla::ReportFormat,
    spreadsheet,
    statement::{Statement, StatementFormat},
};
use axum::{
    body::Body,
    http::header,
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt as _, stream};

use crate::Json;

/// Responds with a report of cost.
pub fn cost(report: &CostReport, format: Option<ReportFormat>) -> Response {
    match format {
        Some(ReportFormat::Csv) => csv(report.to_csv()),
        Some(ReportFormat::Json) | None => Json(report).into_response(),
    }
}

/// Responds with a statement.
pub fn statement(statement: &Statement, format: Option<StatementFormat>) -> Response {
    match format {
        Some(StatementFormat::Html) => {
            ([(header::CONTENT_TYPE, "text/html; charset=utf-8")], statement.to_html()).into_response()
        }
        Some(StatementFormat::Csv) => csv(statement.to_csv()),
        Some(StatementFormat::Json) | None => Json(statement).into_response(),
    }
}

/// Responds with calls, whose pages `read_page` gives. A table without a limit has all pages. If a later one cannot be
/// read, its body breaks off, so that no client takes a part for the whole.
///
/// # Errors
///
/// The first page cannot be read.
pub async fn calls<Read, Page>(query: BilledCallsQuery, read_page: Read) -> Result<Response, ApiError>
where
    Read: Fn(BilledCallsQuery) -> Page + Send + 'static,
    Page: Future<Output = Result<BilledCallPage, ApiError>> + Send + 'static,
{
    let first = read_page(query.clone());
    let first = first.await?;
    if query.format != Some(ReportFormat::Csv) {
        return Ok(Json(first).into_response());
    }
    let beginning = first.to_csv(true);
    let Some(cursor) = first.next_cursor.filter(|_| query.limit.is_none()) else { return Ok(csv(beginning)) };
    let rest = stream::try_unfold(Some(cursor), move |cursor: Option<String>| {
        let page = cursor.is_some().then(|| read_page(BilledCallsQuery { cursor, ..query.clone() }));
        async move {
            let Some(page) = page else { return Ok(None) };
            let page = page.await?;
            Ok::<_, ApiError>(Some((page.to_csv(false), page.next_cursor)))
        }
    });
    Ok(csv(Body::from_stream(stream::iter([Ok(beginning)]).chain(rest))))
}

fn csv(body: impl IntoResponse) -> Response {
    ([(header::CONTENT_TYPE, spreadsheet::MEDIA_TYPE)], body).into_response()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Pages of one call each, whose cursors count to `last`. The third cannot be read.
    async fn table(limit: Option<usize>, last: u64) -> Result<Vec<String>, axum::Error> {
        let read_page = move |query: BilledCallsQuery| async move {
            let number = query.cursor.map_or(1, |cursor| cursor.parse::<u64>().unwrap() + 1);
            let call = json!({"at": "2030-01-01T00:00:00.000000Z", "region": "0", "tenant": "a", "provider": "p",
                "model": "m", "labels": {}, "latency_ms": 1, "tokens_in": 1, "tokens_out": 1, "tokens_cached": 0,
                "tokens_cache_written": 0, "tokens_reasoning": 0, "cost_microusd": 1, "pricing": "table",
                "estimated": false, "interrupted": false, "cursor": number.to_string()});
            let page = json!({"calls": [call], "next_cursor": (number < last).then(|| number.to_string())});
            if number == 3 { Err(ApiError::stopping()) } else { Ok(serde_json::from_value(page).unwrap()) }
        };
        let query =
            BilledCallsQuery { limit, format: Some(ReportFormat::Csv), ..BilledCallsQuery::default() };
        let body =
            axum::body::to_bytes(calls(query, read_page).await.unwrap().into_body(), usize::MAX).await?;
        Ok(String::from_utf8_lossy(&body)
            .lines()
            .map(|row| row.rsplit(',').next().unwrap().to_owned())
            .collect())
    }

    #[tokio::test]
    async fn a_table_of_calls_is_whole_or_breaks_off() {
        assert_eq!(table(None, 2).await.unwrap(), ["cursor", "1", "2"]);
        assert_eq!(table(Some(1), 2).await.unwrap(), ["cursor", "1"]);
        assert!(table(None, 4).await.is_err());
    }
}
