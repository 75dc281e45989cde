//! Finding a page of sessions.
//!
//! The indexes of all shards are walked side by side, newest first, until the page is full or the time is up. Only
//! those sessions are read whose [`Sketch`] may match. The search reads the latest rows instead of a snapshot, so each
//! session is shown and filtered as it was at some moment of the request.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{
    Result,
    cursor::{Place, Scan, cursor_of, page, parse_cursor},
    error,
    sessions::{SessionPage, Summary},
};
use consensus::{Copied, Group};
use futures_util::future::join_all;
use ids::{Seq, SessionId, StepId, Timestamp};
use machine::{Durability, Key, Row, SessionStatus, Sketch, Term};
use tokio::{task::block_in_place, time::Instant};

use super::{Filter, Reads};
use crate::{
    session_store::{Rows, report_durability},
    show,
};

/// Maximum sessions per page.
const SESSIONS_PAGE_MAX: usize = 500;
/// How long a request searches.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(800);
/// Number of sessions that a request gets to consider, however busy the node is.
const ENTRIES_MIN: usize = 10_000;
/// Maximum number of entries that a shard scans, and of sessions that it reads, before another one has its turn.
const TURN_ENTRIES_MAX: usize = 4_096;
const TURN_READS_MAX: usize = 512;
/// Maximum number of sessions that are fetched from another node together with their inputs.
const PREFETCHED_INPUTS_MAX: usize = 64;
/// A shard with more pending steps or queued sessions is searched without their help.
const LIVE_ROWS_MAX: usize = 20_000;
/// Up to this many live sessions are read first, so that the walk can end with the last one that matches.
const LIVE_READS_MAX: usize = 500;
/// More live sessions than that are looked up only by a walk that has read this many sessions. Most pages of a busy
/// shard are full long before.
const READS_BEFORE_LOOKUP: usize = 1_024;

/// A `geo` session on whose state a page depends, and when it last changed.
type Dependency = (SessionId, Timestamp);

impl Reads {
    /// The tenant's sessions, newest first. Lists only the ids of those that still wait for another cluster.
    pub async fn list(
        &self,
        tenant: &str,
        page: (usize, Option<&str>),
        filter: &Filter,
        stale: bool,
    ) -> Result<SessionPage> {
        let (mut page, geo) = self.read_list(tenant, page, filter, stale).await?;
        if stale {
            return Ok(page);
        }
        let copied = geo
            .into_iter()
            .map(|(id, changed)| async move { (id, self.store.copied_in_time(id, changed).await) });
        let copied: BTreeMap<SessionId, Copied> = join_all(copied).await.into_iter().collect();
        page.sessions.retain_mut(|session| {
            let copied = copied.get(&session.id.0).copied().unwrap_or(Copied::Confirmed);
            report_durability(session, copied);
            copied.may_proceed()
        });
        let pending = copied.iter().filter(|(_, copied)| !copied.may_proceed());
        page.geo_pending = pending.map(|(id, _)| id.to_string()).collect();
        Ok(page)
    }

    /// The tenant's sessions, newest first. Also returns the `geo` sessions on whose state the page depends. That
    /// includes those which are left out for their state.
    async fn read_list(
        &self,
        tenant: &str,
        (limit, cursor): (usize, Option<&str>),
        filter: &Filter,
        stale: bool,
    ) -> Result<(SessionPage, Vec<Dependency>)> {
        let node = self.shards.node();
        let search = Search {
            tenant,
            filter,
            sketch: filter.sketch(),
            geo: Sketch::from_iter([Term::Geo]),
            limit: limit.clamp(1, SESSIONS_PAGE_MAX),
            after: cursor.map(parse_cursor).transpose()?,
            now: node.clock().wall(),
        };
        let groups: Vec<&Group> = match filter.parent {
            // Children are in the shard of their parent.
            Some(parent) => match self.shards.group(parent.shard()) {
                Ok(group) if stale => vec![group],
                Ok(group) => self.shards.read(group).await.map(|()| vec![group])?,
                Err(unknown) if unknown.code == error::NOT_FOUND => Vec::new(),
                Err(failure) => return Err(failure),
            },
            None if stale => node.groups().values().collect(),
            None => self.shards.read_all().await?,
        };
        if filter.is_empty() { search.run(&groups) } else { block_in_place(|| search.run(&groups)) }
    }
}

/// What a request looks for.
struct Search<'a> {
    tenant: &'a str,
    filter: &'a Filter,
    sketch: Sketch,
    geo: Sketch,
    limit: usize,
    after: Option<Place>,
    now: Timestamp,
}

/// How far the index of one shard has been searched.
struct Walk<R> {
    view: R,
    /// Whether each read takes a round trip.
    is_remote: bool,
    /// The next sort key to consider; `None` at the end.
    next: Option<Place>,
    end: Key,
    /// The sort key up to which all entries were considered.
    reached: Option<Place>,
    /// Number of entries to scan in the next turn.
    batch: usize,
    /// If known, the only sessions ahead that can have the wanted status.
    live: Option<BTreeSet<SessionId>>,
    /// Number of sessions that it reads before it tries once more to fill `live`; `None` if it will not.
    reads_until_lookup: Option<usize>,
    /// Whether the state of `geo` sessions may be unconfirmed, so that it is no reason to pass over them.
    has_copies: bool,
    found: Vec<(Place, Summary)>,
    geo: Vec<(Place, Timestamp)>,
}

impl Search<'_> {
    fn run<'g>(&self, groups: &[&'g Group]) -> Result<(SessionPage, Vec<Dependency>)> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let begin = |group: &&'g Group| {
            let walk = self.begin(group.latest(), !group.is_hosted(), group.has_copies());
            Rows::check(&walk.view).map(|()| walk)
        };
        self.merge(groups.iter().map(begin).collect::<Result<Vec<_>>>()?, deadline)
    }

    /// Advances the walks until they have a page together.
    fn merge<R: Rows>(
        &self,
        mut walks: Vec<Walk<R>>,
        deadline: Instant,
    ) -> Result<(SessionPage, Vec<Dependency>)> {
        // What a shard reads beyond the page is read again for the next one. Only a round trip costs more than that.
        let share = self.limit / walks.len().max(1) + 2;
        for walk in walks.iter_mut().filter(|walk| !walk.is_remote) {
            walk.batch = share;
            self.skip_to_first(walk);
            Rows::check(&walk.view)?;
        }
        let mut considered = 0;
        // A page can only reach as far as the walk that is furthest behind.
        while let Some(last) = (0..walks.len())
            .filter(|&index| walks[index].next.is_some())
            .min_by_key(|&index| walks[index].reached)
        {
            if let Some(reached) = walks[last].reached {
                let found =
                    walks.iter().map(|walk| walk.found.partition_point(|(sort_key, _)| *sort_key <= reached));
                if found.sum::<usize>() > self.limit
                    || (considered >= ENTRIES_MIN && Instant::now() >= deadline)
                {
                    break;
                }
            }
            considered += self.advance(&mut walks[last]);
            // A walk that has failed looks like one that is at its end.
            Rows::check(&walks[last].view)?;
        }
        let (mut scans, mut geo) = (Vec::new(), Vec::new());
        for walk in walks {
            scans.push(Scan { found: walk.found, until: walk.next.and(walk.reached) });
            geo.extend(walk.geo);
        }
        let (sessions, next) = page(scans, self.limit);
        geo.retain(|(sort_key, _)| next.is_none_or(|next| *sort_key <= next));
        let page = SessionPage { sessions, next_cursor: next.map(cursor_of), ..SessionPage::default() };
        Ok((page, geo.into_iter().map(|((_, id), changed)| (id, changed)).collect()))
    }

    fn begin<R: Rows>(&self, view: R, is_remote: bool, has_copies: bool) -> Walk<R> {
        let Filter { mut since, mut until, parent, .. } = *self.filter;
        // Children were started while their parent ran.
        if let Some(parent) = parent.and_then(|id| view.session(id)).filter(|row| row.tenant == self.tenant) {
            since = since.max(Some(parent.created_at));
            until = until.into_iter().chain(parent.ended_at.map(|at| Timestamp(at.0 + 1))).min();
        }
        // The first sort key of the sessions that were started before a time.
        let before = |at: Timestamp| (u64::MAX - at.0.saturating_sub(1), SessionId::default());
        let next = until.map(before).max(self.after.map(successor)).unwrap_or_default();
        let end = match since {
            Some(since) => self.key(before(since)),
            None => Key::ByTenant(format!("{}\0", self.tenant), 0, SessionId::default()),
        };
        let live = self.live_sessions(&view, is_remote, next, LIVE_READS_MAX);
        let (reads_until_lookup, batch) = (live.is_none().then_some(READS_BEFORE_LOOKUP), self.limit + 2);
        Walk {
            view,
            is_remote,
            next: Some(next),
            end,
            reached: None,
            batch,
            live,
            reads_until_lookup,
            has_copies,
            found: Vec::new(),
            geo: Vec::new(),
        }
    }

    /// Moves a new walk up to its first entry, so that it gets no turn if the page ends before that.
    fn skip_to_first(&self, walk: &mut Walk<impl Rows>) {
        let Some(from) = walk.next else { return };
        walk.next = match walk.view.scan(&self.key(from), &walk.end, 1).pop() {
            Some((Key::ByTenant(_, age, id), _)) => Some((age, id)),
            _ => None,
        };
        let Some(first @ (age, _)) = walk.next else { return };
        walk.reached = Some((age, SessionId::default())).filter(|before| (from..first).contains(before));
    }

    /// Takes a turn in one shard, and returns how many sessions it has considered.
    fn advance(&self, walk: &mut Walk<impl Rows>) -> usize {
        if let (Some(0), Some(next)) = (walk.reads_until_lookup, walk.next) {
            walk.live = self.live_sessions(&walk.view, walk.is_remote, next, LIVE_ROWS_MAX);
            walk.reads_until_lookup = None;
        }
        let is_exhausted = !walk.has_copies && walk.live.as_ref().is_some_and(BTreeSet::is_empty);
        let Some(from) = walk.next.take().filter(|_| !is_exhausted) else { return 0 };
        let entries = walk.view.scan(&self.key(from), &walk.end, walk.batch);
        let (scanned, mut considered, mut reads) = (entries.len(), 0, 0);
        let reads_max = if walk.is_remote { self.prefetch(walk, &entries) } else { TURN_READS_MAX };
        for (key, entry) in entries {
            if walk.found.len() > self.limit || reads == reads_max {
                break;
            }
            considered += 1;
            let Key::ByTenant(_, age, id) = key else { continue };
            walk.reached = Some((age, id));
            let may_be_live = walk.live.as_mut().is_none_or(|live| live.remove(&id));
            if self.is_candidate(&entry, may_be_live, walk.has_copies) {
                reads += 1;
                self.read(walk, (age, id));
            }
        }
        if considered < scanned || scanned == walk.batch {
            walk.next = walk.reached.map(successor);
        }
        walk.reads_until_lookup = walk.reads_until_lookup.map(|left| left.saturating_sub(reads));
        walk.batch = (2 * considered).clamp(1, TURN_ENTRIES_MAX);
        considered
    }

    /// Whether the session of an entry of the index has to be read.
    fn is_candidate(&self, entry: &Row, may_be_live: bool, has_copies: bool) -> bool {
        let may_have = |wanted| !matches!(entry, Row::Sketch(sketch) if !sketch.may_contain(wanted));
        may_have(self.sketch) && (may_be_live || (has_copies && may_have(self.geo)))
    }

    /// Fetches the rows that a turn reads in one round trip. Returns the number of sessions after which it has to end.
    fn prefetch(&self, walk: &Walk<impl Rows>, entries: &[(Key, Row)]) -> usize {
        let reads_input = self.filter.reads_input();
        let reads_max = if reads_input { PREFETCHED_INPUTS_MAX } else { TURN_READS_MAX };
        let candidates = entries.iter().filter_map(|(key, entry)| {
            let Key::ByTenant(_, _, id) = key else { return None };
            let may_be_live = walk.live.as_ref().is_none_or(|live| live.contains(id));
            self.is_candidate(entry, may_be_live, walk.has_copies).then_some(*id)
        });
        let rows = |id| [Some(Key::Session(id)), reads_input.then_some(Key::Event(id, Seq(0)))];
        let keys: Vec<Key> = candidates.take(reads_max).flat_map(rows).flatten().collect();
        if !keys.is_empty() {
            walk.view.prefetch(&keys);
        }
        reads_max
    }

    fn read(&self, walk: &mut Walk<impl Rows>, sort_key @ (age, id): Place) {
        let Some(row) = walk.view.session(id) else { return };
        // Since its entry was read, the session may have been removed, and even another tenant may have taken its id.
        let is_same = row.tenant == self.tenant && u64::MAX - row.created_at.0 == age;
        if !is_same || !self.filter.matches_start(id, &row) {
            return;
        }
        if row.durability == Durability::Geo {
            walk.geo.push((sort_key, row.updated_at));
        }
        if self.filter.matches_state(&walk.view, id, &row, self.now) {
            let own_usage = self.filter.shows_own_usage.then(|| show::own_usage(&walk.view, id, &row).into());
            let working_ms = show::working_ms(&row).filter(|_| own_usage.is_some());
            let summary = show::summary(id, row);
            let working_ms = working_ms.or(summary.working_ms);
            walk.found.push((sort_key, Summary { own_usage, working_ms, ..summary }));
        }
    }

    /// The sessions that may have the wanted status, if that is not a final one and they have at most `rows_max` rows.
    /// The sketches cannot tell, but a session that has not ended is either queued or has a pending step.
    fn live_sessions(
        &self,
        view: &impl Rows,
        is_remote: bool,
        from: Place,
        rows_max: usize,
    ) -> Option<BTreeSet<SessionId>> {
        let status = self.filter.status?;
        let (id, step) = (SessionId::default(), StepId::default());
        let (first, end) = match status {
            SessionStatus::Queued => (Key::Queued(id), Key::Lock(String::new(), String::new())),
            _ if status.is_ended() => return None,
            _ => (Key::Pending(id, step), Key::Listener(id, String::new(), step)),
        };
        let rows = Some(view.scan(&first, &end, rows_max + 1)).filter(|rows| rows.len() <= rows_max)?;
        let session = |(key, _): (Key, Row)| match key {
            Key::Queued(id) | Key::Pending(id, _) => Some(id),
            _ => None,
        };
        let mut live: BTreeSet<SessionId> = rows.into_iter().filter_map(session).collect();
        if live.len() <= LIVE_READS_MAX {
            if is_remote && !live.is_empty() {
                view.prefetch(&Vec::from_iter(live.iter().copied().map(Key::Session)));
            }
            live.retain(|&id| {
                let row = view.session(id).filter(|row| row.tenant == self.tenant && row.status == status);
                row.is_some_and(|row| (u64::MAX - row.created_at.0, id) >= from)
            });
        }
        Some(live)
    }

    fn key(&self, (age, id): Place) -> Key {
        Key::ByTenant(self.tenant.to_owned(), age, id)
    }
}

fn successor((age, id): Place) -> Place {
    (age, id.successor())
}

#[cfg(test)]
mod tests {
    use machine::Read as _;
    use serde_json::json;

    use super::*;
    use crate::counting::Counting;

    /// The number of running sessions that a search for a page of 20 finds, and the number of rows that it reads.
    fn search(tables: &Counting) -> (usize, usize) {
        let query = serde_json::from_value(json!({"status": "running"})).unwrap();
        let filter = Filter::new(&query).unwrap();
        let (sketch, geo) = (filter.sketch(), Sketch::from_iter([Term::Geo]));
        let search =
            Search { tenant: "t", filter: &filter, sketch, geo, limit: 20, after: None, now: Timestamp(0) };
        let mut walk = search.begin(tables, false, false);
        while walk.next.is_some() && walk.found.len() <= search.limit {
            search.advance(&mut walk);
        }
        (walk.found.len(), tables.take_reads())
    }

    #[test]
    fn a_page_of_running_sessions_costs_the_same_among_more_of_them() {
        let mut tables = Counting::new();
        tables.start("t", 0..1_000);
        let among_few = search(&tables);
        tables.start("t", 1_000..4_000);
        assert_eq!((search(&tables), among_few.0), (among_few, 21));
    }

    #[test]
    fn a_list_reads_rows_in_proportion_to_its_length_however_the_shards_share_it() {
        const SHARDS: u128 = 12;
        const EACH: u128 = 200;
        let filter = Filter::new(&serde_json::from_value(json!({})).unwrap()).unwrap();
        let (sketch, now) = (filter.sketch(), Timestamp(0));
        // The shards start their sessions at the same times, or one shard after the other.
        for lag in [0, EACH] {
            let fill = |shard: u128| {
                let mut tables = Counting::new();
                for _ in 0..shard * lag {
                    tables.tick();
                }
                tables.start("t", shard * EACH..(shard + 1) * EACH);
                tables
            };
            let shards: Vec<Counting> = (0..SHARDS).map(fill).collect();
            let mut search =
                Search { tenant: "t", filter: &filter, sketch, geo: sketch, limit: 50, after: None, now };
            let mut listed = Vec::new();
            loop {
                let walks = shards.iter().map(|tables| search.begin(tables, false, false)).collect();
                let (page, _) = search.merge(walks, Instant::now()).unwrap();
                assert_eq!(page.sessions.len(), search.limit);
                listed.extend(page.sessions.iter().map(|session| session.id.0));
                let Some(cursor) = page.next_cursor else { break };
                search.after = Some(parse_cursor(&cursor).unwrap());
            }
            listed.sort_unstable();
            assert_eq!(listed, (0..SHARDS * EACH).map(crate::counting::id).collect::<Vec<_>>());
            // A session takes two rows: its entry of the index, and its own.
            let reads: usize = shards.iter().map(Counting::take_reads).sum();
            assert!(reads <= 4 * listed.len(), "{reads} rows with a lag of {lag} ms");
        }
    }

    #[test]
    fn an_entry_whose_id_another_session_has_taken_since_is_left_out() {
        let mut tables = Counting::new();
        tables.start("t", 0..1);
        tables.start("other", 1..2);
        let filter = Filter::new(&serde_json::from_value(json!({})).unwrap()).unwrap();
        let (sketch, now) = (filter.sketch(), Timestamp(0));
        let search = Search { tenant: "t", filter: &filter, sketch, geo: sketch, limit: 9, after: None, now };
        let mut walk = search.begin(&tables, false, false);
        let [own, foreign] = [0, 1].map(crate::counting::id);
        let age = |id| u64::MAX - (&tables).session(id).unwrap().created_at.0;
        for sort_key in [(age(foreign), foreign), (age(own) + 1, own), (age(own), own)] {
            search.read(&mut walk, sort_key);
        }
        assert_eq!(walk.found.iter().map(|(sort_key, _)| *sort_key).collect::<Vec<_>>(), [(age(own), own)]);
    }

    #[test]
    fn a_page_from_another_node_takes_a_few_round_trips() {
        for query in [json!({}), json!({"status": "running"}), json!({"text": "null"})] {
            let mut tables = Counting::new();
            tables.start("t", 0..300);
            let filter = Filter::new(&serde_json::from_value(query.clone()).unwrap()).unwrap();
            let (sketch, now) = (filter.sketch(), Timestamp(0));
            let search =
                Search { tenant: "t", filter: &filter, sketch, geo: sketch, limit: 100, after: None, now };
            let mut walk = search.begin(&tables, true, false);
            while walk.next.is_some() && walk.found.len() <= search.limit {
                search.advance(&mut walk);
            }
            let round_trips = tables.take_round_trips();
            assert!(walk.found.len() == 101 && round_trips <= 4, "{query}: {round_trips} round trips");
        }
    }

    #[test]
    fn a_long_walk_stops_reading_sessions_that_have_ended() {
        let mut tables = Counting::new();
        tables.start("t", 0..600);
        tables.start("t", 600..6_600);
        tables.end(600..6_600);
        let (found, reads) = search(&tables);
        // Each entry of the index counts once, and would count twice with its session.
        assert!(found == 21 && reads < 12_000, "{found} sessions in {reads} rows");
    }
}
