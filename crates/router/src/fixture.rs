//! Nodes and regions for unit tests.

use std::{sync::Arc, time::Duration};

use ids::RegionId;
use reqwest::Url;
use serde_json::{Value, json};

use crate::{node::Node, regions::Region, topology::Topology};

/// A node of an owner at this distance, with further fields of its answer.
pub(crate) fn node(round_trip_ms: u64, fields: Value) -> Node {
    let mut activity =
        json!({"role": "owner", "state": "owner", "region": 0, "grpc_port": 1, "feature_level": 4});
    let Value::Object(fields) = fields else { panic!("expected an object") };
    activity.as_object_mut().unwrap().extend(fields);
    let acts = activity["role"] == "owner";
    Node::answering(serde_json::from_value(activity).unwrap(), acts, Duration::from_millis(round_trip_ms))
}

/// Regions `r1`, `r2` and so on with these nodes. The router is in the first.
pub(crate) fn topology(regions: Vec<Vec<Node>>) -> Topology {
    let region = |(number, nodes): (u16, Vec<Node>)| {
        let urls = vec![Url::parse("http://node/").unwrap(); nodes.len()];
        let mut region = Region::new(&format!("r{number}"), RegionId(number), urls);
        region.routers.push(Url::parse("http://router/").unwrap());
        nodes.into_iter().enumerate().for_each(|(index, node)| region.update(index, node));
        Arc::new(region)
    };
    let regions: Vec<_> = (1..).zip(regions).map(region).collect();
    Topology { here: Arc::clone(&regions[0]), regions, home: None, keys: None }
}
