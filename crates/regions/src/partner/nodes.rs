//! The nodes of the other clusters. Their numbers never change, so a node that leaves the configuration keeps its own.

use std::sync::Arc;

use tokio::sync::watch;

use super::Partner;
use crate::link::{Client, Route, Routes};

struct Entry {
    route: Route,
    client: Client,
    /// Whether the configuration still has it.
    is_listed: bool,
}

impl Entry {
    fn new(route: Route) -> Self {
        Self { client: route.client(), route, is_listed: true }
    }
}

pub(crate) struct Nodes(watch::Sender<Vec<Entry>>);

impl Nodes {
    pub(super) fn new(routes: Vec<Route>) -> Self {
        Self(watch::Sender::new(routes.into_iter().map(Entry::new).collect()))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.borrow().len()
    }

    pub(crate) fn get(&self, number: usize) -> Client {
        self.0.borrow()[number].client.clone()
    }

    /// A client for the entries of a shard. With connections of their own, shards do not wait for each other's lost
    /// packets.
    pub(super) fn get_for_shard(&self, number: usize) -> Client {
        let entry = &self.0.borrow()[number];
        if entry.route.quic.is_some() { entry.route.client() } else { entry.client.clone() }
    }

    /// The clients of all nodes, in the order of their numbers.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Client> + use<> {
        let clients: Vec<Client> = self.0.borrow().iter().map(|entry| entry.client.clone()).collect();
        clients.into_iter()
    }

    /// Waits until there are more than `count`.
    pub(crate) async fn until_more_than(&self, count: usize) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|entries| entries.len() > count).await;
    }
}

impl Partner {
    /// Takes other addresses of the clusters and of the witness. Everything else in `routes` needs a restart.
    pub fn reroute(&self, routes: Routes) {
        let is_same = |route: &Route, entry: &Entry| route.endpoint.uri() == entry.route.endpoint.uri();
        let mut added = routes.nodes.clone();
        added.retain(|route| !self.nodes.0.borrow().iter().any(|entry| is_same(route, entry)));
        // First, because every number that anybody sees must have its place there.
        let count = self.nodes.len() + added.len();
        self.known.lock().grow(count);
        self.nodes.0.send_modify(|entries| {
            for entry in entries.iter_mut() {
                entry.is_listed = routes.nodes.iter().any(|route| is_same(route, entry));
            }
            entries.extend(added.into_iter().map(Entry::new));
        });
        if let (Some(consent), Some((witness, _))) = (&self.consent, routes.witness) {
            *consent.witness.lock() = Arc::new(mesh::Nodes::new(&witness, routes.witness_token));
        }
    }

    /// The nodes to ask how far their clusters have got. One that has left the configuration may still have to hand
    /// the shards over, so it is asked until it is silent.
    pub(super) fn nodes_to_describe(&self) -> Vec<(usize, Client)> {
        let is_listed: Vec<bool> = self.nodes.0.borrow().iter().map(|entry| entry.is_listed).collect();
        let asked = |number: &usize| is_listed[*number] || self.known.lock().is_recent(*number);
        (0..is_listed.len()).filter(asked).map(|number| (number, self.nodes.get(number))).collect()
    }
}
