//! Seeded walks through the model of clusters, with the real rules and with broken ones.

use std::collections::HashSet;

use crate::{mutant::Mutant, world::World};

/// Steps with faults per seed.
const STEPS: u64 = 2_000;
/// Steps after the last fault within which the clusters must recover: a minute.
const RECOVERY_STEPS: u64 = 240;

/// What the walks have covered.
#[derive(Default)]
struct Coverage {
    states: HashSet<u64>,
    takeovers: u64,
    acknowledged: u64,
    /// Steps in which a cluster acted.
    acting: u64,
}

fn run(seeds: u64, count: usize, mutant: Option<Mutant>) -> Result<Coverage, String> {
    let mut covered = Coverage::default();
    for seed in 0..seeds {
        let mut world = World::new(seed, count, mutant);
        let (mut states, mut has_recovered) = (Vec::new(), false);
        for step in 0..STEPS + RECOVERY_STEPS {
            world.step();
            if step < STEPS {
                world.disturb();
            } else {
                world.heal();
                has_recovered |= world.is_whole();
            }
            world.check().map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
            states.extend(mutant.is_none().then(|| world.state()));
            covered.acting += u64::from((0..count).any(|this| world.acts(this)));
        }
        if !has_recovered && mutant.is_none() {
            return Err(format!(
                "seed {seed}: not whole a minute after the last fault: {:?}",
                world.ownership
            ));
        }
        states.dedup();
        covered.states.extend(states);
        covered.takeovers += world.takeovers;
        covered.acknowledged += world.acknowledged.len() as u64;
    }
    Ok(covered)
}

#[test]
fn one_of_the_clusters_acts_and_has_everything_that_must_not_be_lost() {
    let seeds = std::env::var("SEEDS").map_or(2_500, |seeds| seeds.parse().unwrap());
    let steps = seeds * (STEPS + RECOVERY_STEPS);
    for (count, acknowledged_min) in [(2, seeds), (3, 2 * seeds)] {
        let Coverage { states, takeovers, acknowledged, acting } = run(seeds, count, None).unwrap();
        println!(
            "{count} clusters: {seeds} seeds, {steps} steps, {} states, {takeovers} takeovers",
            states.len()
        );
        assert!(takeovers > seeds && acknowledged >= acknowledged_min, "{takeovers} {acknowledged}");
        assert!(acting > steps / 3, "a cluster acted in only {acting} steps");
    }
}

#[test]
fn every_broken_rule_is_noticed() {
    for mutant in [
        Mutant::SkipCatchUp,
        Mutant::ForgetPromise,
        Mutant::AcknowledgeLate,
        Mutant::IgnoreEpoch,
        Mutant::AnyEpoch,
        Mutant::AcknowledgeWithoutCopy,
        Mutant::ConfirmAtReceipt,
        Mutant::NoChain,
        Mutant::CountFromArrival,
        Mutant::StaleLeaderGrants,
        Mutant::IgnoreStall,
        Mutant::AloneUnrecorded,
        Mutant::CaughtUpUnconfirmed,
        Mutant::CaughtUpAtOnce,
        Mutant::AcknowledgeUncertain,
        Mutant::ShortAtOnce,
        Mutant::PredecessorsTooEarly,
    ] {
        let found = run(2_500, 3, Some(mutant)).and_then(|_| run(2_500, 2, Some(mutant)));
        let Err(violation) = found else { panic!("{mutant:?} is not caught") };
        println!("{mutant:?}: {violation}");
    }
}
