use std::{fs, pin::pin};

use futures_util::FutureExt as _;
use proptest::prelude::*;

use crate::{FREE_BYTES, Headroom, Use, limit::group_limit};

const MIB: usize = 1 << 20;

/// The size of a lease of which this many MiB count.
fn mib(count: usize) -> usize {
    count * MIB + FREE_BYTES
}

#[test]
fn a_full_use_keeps_out_neither_small_leases_nor_other_tenants_nor_other_uses() {
    let headroom = Headroom::new(64 * MIB);
    let (steps, requests) = (headroom.pool(Use::Steps), headroom.pool(Use::Requests));
    let held: Vec<_> = std::iter::from_fn(|| steps.try_reserve("a", mib(1))).collect();
    assert_eq!((held.len(), steps.usage().refusals), (35, 1));
    assert!(steps.try_reserve("a", FREE_BYTES).is_some());
    let other = steps.try_reserve("b", mib(5)).unwrap();
    let both = [requests.try_reserve("a", mib(4)), requests.try_reserve("b", mib(4))];
    assert!(both.iter().all(Option::is_some) && requests.try_reserve("c", mib(1)).is_none());
    drop((held, other, both));
    assert_eq!((steps.usage().held, requests.usage().limit), (0, 40 * MIB));
}

#[test]
fn leases_larger_than_the_pool_run_alone_and_tenants_take_turns() {
    let pool = Headroom::new(MIB).pool(Use::Steps);
    let mut held = pool.try_reserve("a", mib(9)).unwrap();
    let mut waiting: Vec<_> =
        ["a", "a", "a", "b", "b", "c"].map(|tenant| (tenant, Box::pin(pool.reserve(tenant, mib(9))))).into();
    assert!(waiting.iter_mut().all(|(_, wait)| wait.now_or_never().is_none()));
    let mut order = String::new();
    while !waiting.is_empty() {
        drop(held);
        let mut polled = waiting.iter_mut().enumerate();
        let (at, lease) = polled.find_map(|(at, (_, wait))| Some((at, wait.now_or_never()?))).unwrap();
        assert_eq!(pool.usage().held, 9 * MIB);
        order.push_str(waiting.remove(at).0);
        held = lease;
    }
    assert_eq!(order, "bcabaa");
}

#[test]
fn a_wait_that_is_given_up_keeps_nothing() {
    let pool = Headroom::new(MIB).pool(Use::Results);
    for is_granted in [false, true] {
        let mut first = pool.try_reserve("a", mib(1)).unwrap();
        {
            let mut wait = pin!(pool.reserve("b", mib(1)));
            assert!(wait.as_mut().now_or_never().is_none());
            first.shrink_to(if is_granted { 0 } else { mib(1) });
        }
        drop(first);
        assert_eq!((pool.usage().held, pool.usage().waiting), (0, 0));
    }
}

#[test]
fn the_lowest_limit_of_a_group_and_those_above_it_applies() {
    let root = tempfile::tempdir().unwrap();
    let files =
        [("a/b/memory.max", "max\n"), ("a/memory.max", "700\n"), ("memory/memory.limit_in_bytes", "900\n")];
    for (path, limit) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, limit).unwrap();
    }
    assert_eq!(group_limit(root.path(), "0::/a/b\n"), Some(700));
    assert_eq!(group_limit(root.path(), "3:cpu:/a\n2:memory:/docker/1\n"), Some(900));
    assert_eq!(group_limit(root.path(), "0::/\n"), None);
}

#[test]
fn caches_shrink_with_the_headroom() {
    assert_eq!(
        [32, 250, 512, 1_024, 8_192].map(|size| Headroom::new(size * MIB).scaled(64)),
        [8, 16, 32, 64, 64]
    );
}

proptest! {
    #[test]
    fn holders_that_want_more_all_end_and_only_one_exceeds_the_limit(
        holders in prop::collection::vec((0..3_usize, prop::collection::vec(1..12_usize, 1..5)), 1..24),
        polls in prop::collection::vec(any::<prop::sample::Index>(), 0..200),
    ) {
        let pool = &Headroom::new(32 * MIB).pool(Use::Results);
        let largest = holders.iter().map(|(_, steps)| steps.iter().sum::<usize>()).max().unwrap() * MIB;
        let run = |(tenant, steps): (usize, Vec<usize>)| Box::pin(async move {
            let mut lease = pool.lease(["a", "b", "c"][tenant]);
            for more in steps {
                lease.grow(more * MIB).await;
                tokio::task::yield_now().await;
            }
        });
        let mut running: Vec<_> = holders.into_iter().map(run).collect();
        let mut polls = polls.into_iter();
        for round in 0..10_000 {
            if running.is_empty() {
                break;
            }
            let at = polls.next().map_or(round % running.len(), |index| index.index(running.len()));
            if running[at].as_mut().now_or_never().is_some() {
                drop(running.remove(at));
            }
            prop_assert!(pool.usage().held <= pool.usage().limit + largest);
        }
        prop_assert!(running.is_empty());
        prop_assert_eq!((pool.usage().held, pool.usage().waiting), (0, 0));
    }
}
