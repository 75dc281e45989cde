//! What the requests of one session cause at a vendor does not stop other sessions.

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use testkit::{Piece, ScriptedVendor};

use crate::fixture::{Fixture, any_port};

#[tokio::test(flavor = "multi_thread")]
async fn prompts_whose_answers_break_off_open_no_circuit() {
    let script = |body: &Value| {
        let end = (!body.to_string().contains("poison")).then_some(Piece::End);
        stream::iter([Piece::Text("Hello".to_owned())].into_iter().chain(end)).boxed()
    };
    let vendor = ScriptedVendor::start(any_port(), script).await.unwrap();
    // A circuit would stay open for longer than the test waits.
    let config = format!("{}circuit_failures = 1\ncircuit_rest_seconds = 600\n", vendor.provider());
    let role = format!("r = [{:?}]\n", ScriptedVendor::MODEL);
    let node = Fixture::with_table("roles", &role, &config, &[]).await;
    for (prompt, status) in [("poison", "failed"), ("Greet me.", "completed")] {
        let workflow =
            json!({"name": "say", "steps": [{"id": "a", "agent": {"role": "r", "prompt": prompt}}]});
        let id = node.start_inline(&workflow, &json!({})).await;
        assert_eq!(node.until(&id, &["failed", "completed"]).await["status"], status);
    }
}
