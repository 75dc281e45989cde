//! A record that was written is found from every region, by requests and by steps, until it is deleted.

use anyhow::ensure;
use serde_json::{Value, json};

use crate::{
    launcher::NAMES,
    world::{
        call::Call,
        load::Load,
        promises::{Expected, Promises},
    },
};

pub(super) const KIND: &str = "records recalled";

/// Copies a record, within its namespace.
pub(super) fn workflow() -> Value {
    let namespace = "{{ input.namespace }}";
    let read = json!({"id": "record", "memory": {"namespace": namespace, "read": "{{ input.key }}"}});
    let content = "{{ steps.record.output.content }}";
    let write = json!({"namespace": namespace, "key": "copy-{{ input.key }}", "write": content});
    json!({"name": "recall", "steps": [read, {"id": "copy", "memory": write}]})
}

/// Writes a record, whose content is its key, to the namespace that the client in a region uses.
pub(in crate::world) fn write_record(region: usize, key: &str) -> Call {
    Call::post(
        &format!("/v1/memory/{}/records", NAMES[region]),
        json!({"records": [{"key": key, "content": key}]}),
    )
}

pub(super) async fn remember(load: &Load, promises: &Promises<'_>, region: usize) -> anyhow::Result<()> {
    let path = |key: &str| format!("/v1/memory/{}/record?key={key}", NAMES[region]);
    for round in load.rounds() {
        let key = format!("record-{region}-{round}");
        let written = load.ask(region, &write_record(region, &key)).await?;
        ensure!(written.is_success(), "{written}");
        let content = Expected::Field("/content", key.as_str().into());
        // An attempt that is still on its way would write the record again.
        let is_deleted = !written.is_repeated && load.toss();
        if !is_deleted {
            promises.add(region + 1, "a record", Call::get(&path(&key)), content.clone()).await?;
        }

        let other = (region + round) % NAMES.len();
        let start = json!({"workflow": "recall", "input": {"namespace": NAMES[region], "key": key}});
        load.complete(other, Call::start_near(other, &key, start)).await?;
        promises
            .add(region, "the write of a step", Call::get(&path(&format!("copy-{key}"))), content)
            .await?;
        load.pause().await;
        if is_deleted {
            load.ask(region, &Call::delete(&path(&key))).await?.deleted()?;
            promises.add(region + 2, "a deletion", Call::get(&path(&key)), Expected::GONE).await?;
        }
        load.record(KIND);
    }
    Ok(())
}
