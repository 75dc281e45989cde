//! A call whose answer was committed is not made again, and a child starts once, in the region of its parent.
//!
//! Each call of a chain sends the answer of the one before, and no two answers are equal. So if a step runs again
//! after its successor has begun, the vendor gets two different prompts for that successor. A call that was in flight
//! is repeated with the same prompt.

use std::collections::BTreeSet;

use anyhow::ensure;
use serde_json::{Value, json};

use crate::world::{
    call::{Call, text},
    load::{Load, region_of},
    vendor::VendorLog,
};

pub(super) const KIND: &str = "chains of calls";
/// The calls of a chain, without that of its child.
const CALLS: usize = 10;

fn call(number: usize, previous: &str) -> Value {
    let prompt = format!("{{{{ input.chain }}}} {number} {{{{ {previous} }}}}");
    json!({"id": format!("call{number}"), "agent": {"role": "default", "prompt": prompt}})
}

/// The workflow of the child, and that of the chain.
pub(super) fn workflows() -> [Value; 2] {
    let output = |number: usize| format!("steps.call{number}.output");
    let mut steps = vec![call(0, "input.chain")];
    steps.extend((1..CALLS).map(|number| call(number, &output(number - 1))));
    let input = format!("{{'chain': input.chain, 'previous': {}}}", output(CALLS - 1));
    steps.push(json!({"id": "last", "child": {"workflow": "link", "input": input}}));
    [
        json!({"name": "link", "steps": [call(CALLS, "input.previous")]}),
        json!({"name": "chain", "steps": steps}),
    ]
}

pub(super) async fn run_chains(load: &Load, vendor: &VendorLog, region: usize) -> anyhow::Result<()> {
    let mut chains = Vec::new();
    for round in load.rounds() {
        let chain = format!("chain-{region}-{round}");
        let start = Call::start_near(region, &chain, json!({"workflow": "chain", "input": {"chain": chain}}));
        let id = text(&load.complete(region, start).await?, "/id")?;
        check_prompts(vendor, &chain)?;
        let children = load.get(region, &format!("/v1/sessions?parent={id}")).await?;
        // A list leaves out a region that does not answer.
        if children["missing_regions"][0].is_null() && children["geo_pending"][0].is_null() {
            let child = text(&children, "/sessions/0/id")?;
            ensure!(children["sessions"][1].is_null(), "{id} has started its child twice: {children}");
            ensure!(region_of(&child)? == region_of(&id)?, "{id} has its child {child} in another region");
            load.record("children");
        }
        load.record(KIND);
        chains.push(chain);
        load.pause().await;
    }
    // An owner that was replaced may have called later.
    chains.iter().try_for_each(|chain| check_prompts(vendor, chain))
}

fn check_prompts(vendor: &VendorLog, chain: &str) -> anyhow::Result<()> {
    for number in 0..=CALLS {
        let sent: BTreeSet<String> = vendor.after(&format!("{chain} {number} ")).into_iter().collect();
        ensure!(!sent.is_empty(), "{chain} has completed without call {number}");
        ensure!(sent.len() == 1, "{chain} has repeated a committed call: call {number} was sent {sent:?}");
    }
    Ok(())
}
