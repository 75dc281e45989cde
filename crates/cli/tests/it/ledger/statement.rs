//! The statement of a month, and who may see a tenant's figures.

use serde_json::{Value, json};
use testkit::{NodeProcess, free_address};

use super::support::{CALL, Client, Dev, HOSTILE_MODEL, asks, columns, fails, find, pick, rows};

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_is_final_once_its_month_is_over() {
    let node = Dev::start("").await;
    let client = node.client("a", "tenant-admin");
    for _ in 0..3 {
        client.run(&asks("letters", "writer"), "completed").await;
    }
    client.run(&fails("parcels"), "failed").await;
    assert_eq!(client.get("/v1/sla/statement?month=2060-03").await["final"], false);

    node.skip_to("2060-04-02T08:00:00Z").await;
    client.run(&asks("letters", "writer"), "completed").await;
    let statement = client.get("/v1/sla/statement").await;
    let head = pick(&statement, &["tenant", "month", "final", "total/cost_microusd"]);
    assert_eq!(head, json!(["a", "2060-03", true, 3 * CALL]));
    let workflows = columns(&statement["workflows"], &["key/workflow", "sessions/started", "cost_microusd"]);
    assert_eq!(workflows, json!([["letters", 3, 3 * CALL], ["parcels", 1, 0]]));
    let success = find(&statement["objectives"], "name", "session success");
    assert_eq!(pick(success, &["target", "value", "n"]), json!([0.95, 0.75, 4]));
    let completion = find(&statement["objectives"], "name", "session completion");
    assert!(["p50", "p95", "p99"].iter().all(|name| completion[name].is_number()), "{completion}");
    assert!(statement["downtime_minutes"].as_f64().unwrap() < 60.0, "skipped time is no outage: {statement}");

    let page = client.command(0, "sla statement --month 2060-03").await;
    for part in ["2060-03", "letters", "session success", "0.006"] {
        assert!(page.contains(part), "{part} is not in {page}");
    }
    let table = rows(&client.command(0, "sla statement --month 2060-03 --format csv").await);
    let total = table.iter().find(|row| row["section"] == "total").unwrap();
    assert_eq!(total["cost_microusd"], "6000");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_name_gives_no_bill_of_zero() {
    let (node, temp) = (Dev::start("").await, tempfile::tempdir().unwrap());
    node.client("a", "tenant-admin").run(&asks("letters", "writer"), "completed").await;
    for route in ["cost", "calls", "statement"] {
        let refusal = node.admin.refusal(&format!("/v1/sla/{route}?tenant=A"), 400).await;
        assert!(refusal.contains("\"A\" has no session"), "{route}: {refusal}");
    }
    for model in ["plain", "cheap/plain"] {
        let cost = node.admin.get(&format!("/v1/sla/cost?tenant=a&model={model}")).await;
        assert_eq!(cost["total"]["cost_microusd"], CALL, "{model}");
    }
    let file = temp.path().join("month.csv");
    node.admin
        .command(0, &format!("sla statement --tenant a --month 2060-03 --file {}", file.display()))
        .await;
    assert_eq!(rows(&std::fs::read_to_string(file).unwrap())[0]["tenant"], "a");

    // A month without sessions has a statement like any other.
    node.skip_to("2060-05-02T08:00:00Z").await;
    assert_eq!(node.admin.get("/v1/sla/statement?tenant=a&month=2060-04").await["total"]["cost_microusd"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_stay_text_in_a_page_and_in_a_spreadsheet() {
    let objectives = tempfile::NamedTempFile::new().unwrap();
    let objective = "[[objectives]]\nname = '@SUM(1) <script>'\nindicator = 'agent_response'\n\
                     statistic = 'p50'\ntarget = '1m'\n";
    std::fs::write(objectives.path(), objective).unwrap();
    let tables = format!(
        "[sla]\nobjectives = {:?}\n[[sla.maintenance]]\nreason = '<img src=reason>'\n\
         from = 2060-03-02T01:00:00Z\nuntil = 2060-03-02T02:00:00Z\n",
        objectives.path()
    );
    let node = Dev::start(&tables).await;
    let client = &node.admin;
    client.run(&asks("w", "hostile"), "completed").await;

    let page = client.get_text("/v1/sla/statement?month=2060-03&format=html").await;
    for part in ["&lt;script&gt;", "&lt;img src=model&gt;", "&lt;img src=reason&gt;"] {
        assert!(page.contains(part), "{part} is not in {page}");
    }
    // Nor does the page itself load or run anything.
    for part in ["<script", "<img", "<link", "url("] {
        assert!(!page.contains(part), "{part} is in {page}");
    }
    let model = format!("'{HOSTILE_MODEL}");
    for (route, expected) in [
        ("/statement?month=2060-03&", &[model.as_str(), "'@SUM(1) <script>"][..]),
        ("/cost?by=model&", &[model.as_str()]),
        ("/calls?", &[model.as_str()]),
        ("?", &["'@SUM(1) <script>"]),
    ] {
        let table = rows(&client.get_text(&format!("/v1/sla{route}format=csv")).await);
        let fields: Vec<&str> = table.iter().flat_map(|row| row.values()).map(String::as_str).collect();
        assert!(expected.iter().all(|name| fields.contains(name)), "{route}: {table:?}");
        assert!(!fields.iter().any(|field| field.starts_with(['=', '@'])), "{route}: {table:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_gets_only_its_own_figures() {
    let node = Dev::start("").await;
    let [a, b] = ["a", "b"].map(|tenant| node.client(tenant, "tenant-admin"));
    a.run(&asks("own_flow", "writer"), "completed").await;
    for _ in 0..2 {
        b.run(&asks("foreign_flow", "writer"), "completed").await;
    }
    for route in [
        "?window=month",
        "?window=month&format=csv",
        "/series?indicator=agent_response&by=workflow",
        "/cost?by=tenant,workflow",
        "/cost?by=tenant,workflow&format=csv",
        "/calls?format=json",
        "/calls?format=csv",
        "/statement?month=2060-03",
        "/statement?month=2060-03&format=html",
        "/statement?month=2060-03&format=csv",
    ] {
        let path = format!("/v1/sla{route}");
        let restricted = format!("{path}&tenant=a");
        for shown in [a.get(&path).await.to_string(), node.admin.get(&restricted).await.to_string()] {
            assert!(shown.contains("own_flow") && !shown.contains("foreign_flow"), "{path}: {shown}");
        }
        assert!(b.refusal(&restricted, 403).await.contains("tenants.read"), "{path}");
        assert!(node.client("a", "worker").refusal(&path, 403).await.contains("sla.read"), "{path}");
    }
    for (client, calls) in [(&a, 1), (&b, 2), (&node.admin, 3)] {
        assert_eq!(client.get("/v1/sla").await["cost"]["cost_microusd"], calls * CALL);
        assert_eq!(client.get("/v1/sla/cost").await["total"]["cost_microusd"], calls * CALL);
    }

    // The rows of the other tenant follow this cursor.
    let own = a.get("/v1/sla/calls").await;
    let cursor =
        serde_urlencoded::to_string([("cursor", own["calls"][0]["cursor"].as_str().unwrap())]).unwrap();
    assert_eq!(a.get(&format!("/v1/sla/calls?{cursor}")).await["calls"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_objective_about_a_workflow_is_shown_only_to_those_who_have_it_or_figures_of_it() {
    let (temp, address) = (tempfile::tempdir().unwrap(), free_address().unwrap());
    let objective = |workflow| {
        format!(
            "[[objectives]]\nname = 'of_{workflow}'\nworkflow = '{workflow}'\nindicator = 'session_completion'\n\
             statistic = 'ratio'\ntarget = 1\n"
        )
    };
    let file = temp.path().join("objectives.toml");
    std::fs::write(&file, ["merger", "code"].map(objective).concat()).unwrap();
    let node = Dev::start_today(&format!("[sla]\nobjectives = {file:?}\n")).await;
    let config = format!(
        "region = 'eu'\nlisten = '{address}'\n[regions.eu]\nnumber = 0\nurls = [{:?}]\n",
        node.admin.url
    );
    let router = NodeProcess::spawn_router(&temp.path().join("router"), address, &[], &config).unwrap();
    let [a, b] = ["a", "b"].map(|tenant| node.client(tenant, "tenant-admin"));
    a.at(router.url()).until("/v1/sla", Value::is_object).await;
    let assert_shown = async |client: &Client, is_shown: bool| {
        for client in [client.clone(), client.at(router.url())] {
            for route in ["", "?format=csv", "/statement", "/statement?format=html", "/statement?format=csv"]
            {
                let shown = client.get(&format!("/v1/sla{route}")).await.to_string();
                assert!(shown.contains("of_code"), "every tenant has the built-in workflows: {shown}");
                assert_eq!(shown.contains("merger"), is_shown, "{route}: {shown}");
            }
            for path in ["/v1/sla/history?objective=of_merger", "/v1/sla/series?objective=of_merger"] {
                client.until_answered_with(if is_shown { 200 } else { 404 }, path, Value::is_object).await;
            }
        }
    };
    assert_shown(&a, false).await;
    a.apply(&fails("merger")).await;
    assert_shown(&a, true).await;
    a.command(0, "workflows delete merger").await;
    assert_shown(&a, false).await;

    // A workflow that comes with its start is in no list, and this one breaches the objective.
    a.run(&fails("merger"), "failed").await;
    assert_shown(&a, true).await;
    assert_shown(&b, false).await;
    for (client, is_shown) in [(&a, true), (&b, false), (&node.admin, true)] {
        assert_eq!(client.get("/v1/sla").await["health"].to_string().contains("of_merger"), is_shown);
    }
    for path in ["/v1/sla/rules", "/v1/alerts"] {
        assert!(b.refusal(path, 403).await.contains("cluster.inspect"), "{path}");
    }
}
