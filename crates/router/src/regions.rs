//! What a router knows about the regions: which nodes take requests, and how near they are.

use std::{
    cmp::Reverse,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use ids::RegionId;
use machine::Feature;
use parking_lot::Mutex;
use reqwest::Url;
use tokio::{sync::watch, time::Instant};

use crate::node::{Age, Node, acting, age, drained, latest_epoch};

/// A region, and the nodes that hold its sessions.
#[derive(Debug)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) number: RegionId,
    urls: Vec<Url>,
    /// Other routers, through which this one may reach its nodes.
    pub(super) routers: Vec<Url>,
    nodes: watch::Sender<Vec<Node>>,
    /// How many requests of this router each node has not answered yet.
    unanswered: Vec<AtomicUsize>,
    /// What each node has last offered for the keys of starts.
    key_suffixes: Vec<Mutex<String>>,
    /// For taking turns.
    next: AtomicUsize,
    /// Since when no node takes requests.
    down_since: Mutex<Option<Instant>>,
    /// Whether it is never the nearest region.
    pub(super) is_closed: bool,
    /// Whether nodes without tokens get no requests.
    pub(super) needs_tokens: bool,
    /// Whether its nodes are those of the witness, which may have any number.
    pub(super) is_witness: bool,
}

/// The way to a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Way<'a> {
    pub(super) region: &'a Region,
    pub(super) node: usize,
    /// The number of the router that passes requests on, if any.
    pub(super) detour: Option<usize>,
}

impl Way<'_> {
    /// The base URL to connect to.
    pub(super) fn url(&self) -> &Url {
        self.detour.map_or_else(|| self.region.url(self.node), |router| &self.region.routers[router])
    }
}

/// Counts a request as load of its node until it is dropped.
pub(super) struct Unanswered<'a>(&'a AtomicUsize);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Region {
    pub(super) fn new(name: &str, number: RegionId, urls: Vec<Url>) -> Self {
        Self {
            name: name.to_owned(),
            number,
            nodes: watch::Sender::new(vec![Node::default(); urls.len()]),
            unanswered: urls.iter().map(|_| AtomicUsize::new(0)).collect(),
            key_suffixes: urls.iter().map(|_| Mutex::default()).collect(),
            urls,
            routers: Vec::new(),
            next: AtomicUsize::new(0),
            down_since: Mutex::new(Some(Instant::now())),
            is_closed: false,
            needs_tokens: false,
            is_witness: false,
        }
    }

    /// The state of all nodes. A copy: a second read lock would deadlock with a writer that waits for the first.
    pub(super) fn nodes(&self) -> Vec<Node> {
        self.nodes.borrow().clone()
    }

    pub(super) fn age(&self) -> Age {
        age(&self.nodes.borrow())
    }

    /// Whether its nodes say in which region a name lives, by their last answers.
    pub(super) fn places_names(&self) -> bool {
        self.nodes
            .borrow()
            .iter()
            .any(|node| node.activity.as_ref().is_some_and(|answer| answer.places_names))
    }

    /// Since when no node takes requests, if none does.
    pub(super) fn down_since(&self) -> Option<Instant> {
        *self.down_since.lock()
    }

    /// Lets requests wait again for a region that has been down for long, because it is getting a new owner.
    pub(super) fn expect_owner(&self) {
        if let Some(since) = self.down_since.lock().as_mut() {
            *since = Instant::now();
        }
    }

    /// Whether the latest owner runs in this location, even if it takes no requests at the moment.
    pub(super) fn is_owned_in(&self, location: &str) -> bool {
        let nodes = self.nodes.borrow();
        let latest = latest_epoch(&nodes);
        let owners = nodes.iter().filter(|node| node.epoch.is_some() && node.epoch == latest);
        owners.filter_map(|node| node.activity.as_ref()?.location.as_deref()).any(|owner| owner == location)
    }

    /// The least loaded node that takes requests.
    pub(super) fn acting(&self) -> Option<usize> {
        self.least_loaded(None)
    }

    /// The node with the fewest unanswered requests; equal ones take turns. A node that has `refused` the request comes
    /// last, because quick refusals make it look idle; before it come those that take a detour.
    fn least_loaded(&self, refused: Option<usize>) -> Option<usize> {
        let nodes = self.nodes.borrow();
        let mut acting: Vec<usize> = acting(&nodes).collect();
        let turn = self.next.fetch_add(1, Ordering::Relaxed) % acting.len().max(1);
        acting.rotate_left(turn);
        let load = |node: &usize| {
            let unanswered = self.unanswered[*node].load(Ordering::Relaxed);
            (Some(*node) == refused, nodes[*node].detour.is_some(), unanswered)
        };
        acting.into_iter().min_by_key(load)
    }

    /// Counts a request that is being sent to a node.
    pub(super) fn count_request(&self, node: usize) -> Unanswered<'_> {
        self.unanswered[node].fetch_add(1, Ordering::Relaxed);
        Unanswered(&self.unanswered[node])
    }

    /// The end of a key that starts its session on a node. Empty if that has offered none.
    pub(super) fn key_suffix(&self, node: usize) -> &Mutex<String> {
        &self.key_suffixes[node]
    }

    /// Waits until a node takes requests. `None` if there is none in time.
    pub(super) async fn node(&self, until: Instant) -> Option<usize> {
        self.node_after(None, until).await
    }

    /// Waits for a node that takes requests, and prefers any other to the one that has `refused` this request.
    pub(super) async fn node_after(&self, refused: Option<usize>, until: Instant) -> Option<usize> {
        let mut nodes = self.nodes.subscribe();
        loop {
            if let Some(node) = self.least_loaded(refused) {
                return Some(node);
            }
            tokio::time::timeout_at(until, nodes.changed()).await.ok()?.ok()?;
        }
    }

    /// Whether no cluster but the first one has ever held the sessions.
    pub(super) fn has_never_moved(&self) -> bool {
        latest_epoch(&self.nodes.borrow()) == Some(0)
    }

    /// A node in a location whose cluster owns the sessions, or is about to. Leaves out a replaced owner.
    pub(super) fn owner_in(&self, location: &str) -> Option<usize> {
        let nodes = self.nodes.borrow();
        let is_replaced = |node: &Node| node.epoch.is_some() && node.epoch < latest_epoch(&nodes);
        let candidates = nodes.iter().enumerate().filter(|(_, node)| {
            node.location.as_deref() == Some(location) && !node.is_standby && !is_replaced(node)
        });
        // A node without an epoch may still be joining.
        candidates.min_by_key(|(_, node)| node.epoch.is_none()).map(|(number, _)| number)
    }

    /// The region in which a node runs, if it says so.
    pub(super) fn location(&self, node: usize) -> Option<String> {
        self.nodes.borrow()[node].location.clone()
    }

    /// The locations that an operator has drained, as the owner knows them.
    pub(super) fn drained(&self) -> Vec<String> {
        drained(&self.nodes.borrow())
    }

    /// Whether the sessions' feature level lets them remember drained locations.
    pub(super) fn records_drains(&self) -> bool {
        let nodes = self.nodes.borrow();
        nodes.iter().filter_map(Node::current).any(|activity| Feature::World.is_in(activity.feature_level))
    }

    /// A node that could take the sessions over: of the standby that has most, among those in a suitable location.
    /// Of several that have as much, the one in the sessions' own region is chosen, or else the nearest.
    pub(super) fn standby(&self, is_suitable: impl Fn(Option<&str>) -> bool) -> Option<usize> {
        let nodes = self.nodes.borrow();
        let standbys = (0..nodes.len()).filter(|number| nodes[*number].is_standby);
        let standbys = standbys.filter(|number| is_suitable(nodes[*number].location.as_deref()));
        standbys.filter(|number| nodes[*number].position.is_some()).max_by_key(|number| {
            let node = &nodes[*number];
            (node.position, node.location.as_ref() == Some(&self.name), Reverse(node.round_trip))
        })
    }

    /// The nodes of standbys that are nearer than every node that takes requests, the nearest first.
    pub(super) fn nearer_standbys(&self) -> Vec<usize> {
        let to_owner = self.round_trip().unwrap_or(Duration::MAX);
        let nodes = self.nodes.borrow();
        let is_nearer =
            |node: &Node| node.is_standby && node.position.is_some() && node.round_trip < to_owner;
        let mut nearer: Vec<usize> = (0..nodes.len()).filter(|number| is_nearer(&nodes[*number])).collect();
        nearer.sort_by_key(|number| nodes[*number].round_trip);
        nearer
    }

    /// Number of configured nodes.
    pub(super) fn len(&self) -> usize {
        self.urls.len()
    }

    /// Waits until a node does not answer any more.
    pub(super) async fn silent(&self, node: usize) {
        let mut nodes = self.nodes.subscribe();
        let is_cut_off = nodes.borrow()[node].cuts_off();
        // The sender exists as long as the region.
        let _ = nodes.wait_for(|nodes| is_cut_off(&nodes[node])).await;
    }

    /// Completes when a node of the owner does not answer any more, or another cluster has become the owner.
    pub(super) fn lost(&self, node: usize) -> impl Future<Output = ()> + Send + use<> {
        let mut nodes = self.nodes.subscribe();
        let is_cut_off = nodes.borrow()[node].cuts_off();
        let is_lost = move |nodes: &Vec<Node>| {
            let node = &nodes[node];
            is_cut_off(node) || node.is_standby || node.epoch < latest_epoch(nodes)
        };
        async move {
            let _ = nodes.wait_for(is_lost).await;
        }
    }

    pub(super) fn url(&self, node: usize) -> &Url {
        &self.urls[node]
    }

    /// The way by which a node has last answered.
    pub(super) fn way(&self, node: usize) -> Way<'_> {
        Way { region: self, node, detour: self.nodes.borrow()[node].detour }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Vec<Node>> {
        self.nodes.subscribe()
    }

    pub(super) fn grpc_port(&self, node: usize) -> u16 {
        self.nodes.borrow()[node].grpc_port
    }

    #[cfg(test)]
    pub(super) fn set_grpc_port(&self, node: usize, port: u16) {
        self.nodes.send_modify(|nodes| nodes[node].grpc_port = port);
    }

    /// Number of nodes that take requests.
    pub(super) fn acting_count(&self) -> usize {
        acting(&self.nodes.borrow()).count()
    }

    pub(super) fn acts(&self) -> bool {
        self.acting_count() > 0
    }

    /// The round trip to the nearest node that takes requests.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let nodes = self.nodes.borrow();
        acting(&nodes).map(|number| nodes[number].round_trip).min()
    }

    /// A request to this node has failed: sends it none until it has been asked again.
    pub(super) fn avoid(&self, node: usize) {
        self.nodes.send_if_modified(|nodes| {
            let acted = std::mem::take(&mut nodes[node].acts);
            self.record_outage(nodes);
            acted
        });
    }

    /// Cuts off the requests that still take a detour to a node.
    pub(super) fn end_detour(&self, node: usize) {
        self.nodes.send_modify(|nodes| nodes[node].ended_detours += 1);
    }

    fn record_outage(&self, nodes: &[Node]) {
        let mut down_since = self.down_since.lock();
        if acting(nodes).next().is_none() {
            down_since.get_or_insert_with(Instant::now);
        } else {
            *down_since = None;
        }
    }

    #[cfg(test)]
    pub(super) fn update(&self, number: usize, node: Node) {
        self.update_if(number, node, |_| true);
    }

    /// Replaces the state of a node if that `is_outdated`. Notifies those who wait only if another node answers, or
    /// takes requests, than before.
    pub(super) fn update_if(&self, number: usize, mut node: Node, is_outdated: impl FnOnce(&Node) -> bool) {
        self.nodes.send_if_modified(|nodes| {
            if !is_outdated(&nodes[number]) {
                return false;
            }
            node.inherit(&nodes[number]);
            let before = std::mem::replace(&mut nodes[number], node);
            self.record_outage(nodes);
            let node = &nodes[number];
            if before.problem != node.problem || before.detour != node.detour {
                let (region, url) = (&self.name, &self.urls[number]);
                let through = node.detour.map(|router| self.routers[router].as_str());
                match &node.problem {
                    Some(problem) => tracing::warn!(%region, %url, %problem, "the node takes no requests"),
                    None => tracing::info!(%region, %url, acts = node.acts, through, "the node answers"),
                }
            }
            let role = |node: &Node| (node.acts, node.is_silent(), node.is_standby, node.epoch);
            role(&before) != role(node)
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;

    use super::*;

    fn region() -> Arc<Region> {
        let urls = ["http://a/", "http://b/"].map(|url| Url::parse(url).unwrap()).to_vec();
        Arc::new(Region::new("eu", RegionId(1), urls))
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_a_node_that_takes_requests() {
        let region = region();
        let in_a_second = || Instant::now() + Duration::from_secs(1);
        assert_eq!(region.node(in_a_second()).await, None);
        let waiting = tokio::spawn({
            let region = Arc::clone(&region);
            async move { region.node(in_a_second()).await }
        });
        tokio::task::yield_now().await;
        let acting = Node { acts: true, ..Node::default() };
        region.update(1, acting.clone());
        assert_eq!(waiting.await.unwrap(), Some(1));
        region.update(0, acting);
        let turns = [region.node(in_a_second()).await, region.node(in_a_second()).await];
        assert!(turns.contains(&Some(0)) && turns.contains(&Some(1)));
        region.avoid(1);
        assert_eq!(region.node(in_a_second()).await, Some(0));
        let standby = |position| Node { is_standby: true, position, ..Node::default() };
        region.update(0, standby(None));
        assert_eq!(region.standby(|_| true), None, "its history differs");
        region.update(1, standby(Some(7)));
        region.update(0, standby(Some(9)));
        assert_eq!(region.standby(|_| true), Some(0));
        region.update(1, Node { location: Some("us".into()), ..standby(Some(7)) });
        assert_eq!(region.standby(|location| location == Some("us")), Some(1));
    }

    #[test]
    fn of_equal_standbys_the_own_region_takes_over_or_else_the_nearest() {
        let chosen = |standbys: [(&str, u64, u64); 2]| {
            let region = region();
            for (number, (location, position, ms)) in standbys.into_iter().enumerate() {
                let (location, position) = (Some(location.to_owned()), Some(position));
                let round_trip = Duration::from_millis(ms);
                region.update(
                    number,
                    Node { is_standby: true, location, position, round_trip, ..Node::default() },
                );
            }
            region.standby(|_| true)
        };
        assert_eq!(chosen([("eu", 7, 90), ("ap", 7, 1)]), Some(0));
        assert_eq!(chosen([("us", 7, 1), ("ap", 7, 90)]), Some(0));
        assert_eq!(chosen([("us", 7, 90), ("ap", 7, 1)]), Some(1));
        assert_eq!(chosen([("eu", 7, 1), ("ap", 8, 90)]), Some(1));
    }

    #[test]
    fn requests_go_to_the_least_loaded_node() {
        let region = region();
        (0..2).for_each(|node| region.update(node, Node { acts: true, ..Node::default() }));
        let slow = region.count_request(0);
        assert_eq!([region.acting(), region.acting()], [Some(1), Some(1)]);
        assert_eq!(region.least_loaded(Some(1)), Some(0));
        drop(slow);
        assert_ne!(region.acting(), region.acting(), "idle nodes take turns");
        region.avoid(0);
        assert_eq!(region.least_loaded(Some(1)), Some(1), "there is no other");
    }

    #[tokio::test]
    async fn a_detour_comes_last_and_ends_requests_on_the_broken_way() {
        let mut region = Arc::into_inner(region()).unwrap();
        region.routers.push(Url::parse("http://router/").unwrap());
        (0..2).for_each(|node| region.update(node, Node { acts: true, ..Node::default() }));
        let lost = region.lost(0);
        region.update(0, Node::silent(String::new()));
        region.update(0, Node { acts: true, detour: Some(0), ..Node::default() });
        assert!(lost.now_or_never().is_some());
        let mut on_detour = Box::pin(region.lost(0));
        region.update(0, Node { acts: true, ..Node::default() });
        let direct = region.lost(0);
        assert!((&mut on_detour).now_or_never().is_none(), "a repaired link interrupts nothing");
        region.end_detour(0);
        assert_eq!((on_detour.now_or_never(), direct.now_or_never()), (Some(()), None));
        region.update(0, Node { acts: true, detour: Some(0), ..Node::default() });
        let _busy = region.count_request(1);
        assert_eq!([region.acting(), region.acting()], [Some(1), Some(1)]);
    }

    #[test]
    fn a_replaced_owner_gets_no_requests() {
        let region = region();
        let owner = |epoch| Node { acts: true, epoch: Some(epoch), ..Node::default() };
        region.update(0, owner(1));
        region.update(1, owner(2));
        assert_eq!([region.acting(), region.acting()], [Some(1), Some(1)]);
        region.update(1, Node::silent(String::new()));
        assert_eq!(region.acting(), None);
        region.update(0, owner(3));
        assert_eq!(region.acting(), Some(0));
    }

    #[test]
    fn a_node_that_is_the_owner_precedes_one_that_is_changing() {
        let (region, node) =
            (region(), |epoch| Node { location: Some("us".into()), epoch, ..Node::default() });
        region.update(0, node(None));
        assert_eq!(region.owner_in("us"), Some(0));
        region.update(1, node(Some(2)));
        assert_eq!(region.owner_in("us"), Some(1));
    }

    #[test]
    fn stale_reads_go_to_a_standby_if_it_is_nearer() {
        let region = region();
        let at = |ms| Node { round_trip: Duration::from_millis(ms), ..Node::default() };
        let standby = |ms, position| Node { is_standby: true, position, ..at(ms) };
        region.update(1, standby(90, Some(7)));
        assert_eq!(region.nearer_standbys(), [1], "there is no owner");
        region.update(0, Node { acts: true, ..at(80) });
        assert!(region.nearer_standbys().is_empty());
        region.update(1, standby(1, Some(7)));
        assert_eq!(region.nearer_standbys(), [1]);
        region.update(1, standby(1, None));
        assert!(region.nearer_standbys().is_empty(), "its history has diverged");
    }
}
