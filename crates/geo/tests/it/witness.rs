//! The witness, claim by claim.

use std::time::Duration;

use geo::{Claim, Span, Standbys, Terms, Witness};
use ids::Epoch;
use machine::OwnershipRow;

const TERMS: Terms = Terms { length: Duration::from_secs(10), margin: Duration::from_secs(1) };
const OWN: Claim = Claim::Own(Standbys::AsBefore, Span::Full);

struct Recorded {
    witness: Witness,
    ownership: Option<OwnershipRow>,
}

impl Recorded {
    /// A cluster makes a claim after some seconds. Returns the epoch to which the witness consents.
    fn claim(&mut self, seconds: u64, cluster: u128, epoch: u64, claim: Claim) -> Option<u64> {
        let now = Duration::from_secs(100 + seconds);
        let decided = self.witness.decide(now, self.ownership, (cluster, Epoch(epoch)), claim)?;
        self.ownership = Some(decided);
        Some(decided.epoch.0)
    }
}

fn take_over(silent: u64) -> Claim {
    Claim::TakeOver { silent: Duration::from_secs(silent), after: Span::Full }
}

#[test]
fn the_loss_of_the_owner_is_survived_and_it_does_not_come_back() {
    let witness = Witness::new(Duration::from_secs(100), Duration::from_secs(100), TERMS, 1);
    let mut recorded = Recorded { witness, ownership: None };
    assert_eq!(recorded.claim(0, 2, 1, take_over(11)), None, "no owner has asked, and may need no consent");
    assert_eq!(recorded.claim(0, 1, 1, OWN), Some(1));
    assert_eq!(recorded.claim(8, 1, 1, OWN), Some(1));
    assert_eq!(recorded.claim(18, 2, 1, take_over(11)), None, "the owner may still act");
    assert_eq!(recorded.claim(19, 2, 1, take_over(72)), None, "the owner went on for a minute more");
    assert_eq!(recorded.claim(19, 2, 1, take_over(71)), Some(2));
    assert_eq!(recorded.claim(20, 1, 1, OWN), None, "it is back too late");
    assert_eq!(recorded.claim(20, 2, 1, OWN), None, "it has not begun its epoch");
    assert_eq!(recorded.claim(21, 2, 2, OWN), Some(2));
    assert_eq!(recorded.claim(90, 1, 1, take_over(0)), None, "it lacks an epoch that has begun");
    assert_eq!(recorded.claim(90, 3, 2, take_over(0)), Some(3));
}

#[test]
fn owners_hand_over_at_once_and_operators_overrule_the_witness_once_nobody_can_act() {
    let witness = Witness::new(Duration::from_secs(100), Duration::from_secs(100), TERMS, 1);
    let mut recorded = Recorded { witness, ownership: None };
    assert_eq!(recorded.claim(0, 1, 0, OWN), Some(0));
    assert_eq!(recorded.claim(1, 1, 1, OWN), Some(1), "it has a standby now");
    assert_eq!(recorded.claim(1, 2, 1, Claim::HandOver { to: 2 }), None, "only the owner can do that");
    assert_eq!(recorded.claim(2, 1, 1, Claim::HandOver { to: 2 }), Some(2));
    assert_eq!(
        recorded.claim(2, 1, 1, Claim::HandOver { to: 2 }),
        Some(2),
        "some shards were not handed over"
    );
    assert_eq!(recorded.claim(2, 2, 1, OWN), None, "the last entries of the owner have not arrived");
    assert_eq!(recorded.claim(2, 2, 3, OWN), None, "an operator does not wait, but the owner may still act");
    assert_eq!(recorded.claim(2, 3, 1, take_over(0)), None);
    assert_eq!(recorded.claim(3, 2, 2, OWN), Some(2));
    assert_eq!(recorded.claim(13, 1, 4, OWN), None);
    assert_eq!(recorded.claim(14, 1, 4, OWN), Some(4), "an operator has made it the owner");
}

#[test]
fn nobody_takes_over_from_an_owner_that_has_gone_on_alone_until_a_standby_has_caught_up() {
    let at = |seconds: u64| Duration::from_secs(100 + seconds);
    let mut recorded = Recorded { witness: Witness::new(at(0), at(0), TERMS, 1), ownership: None };
    let caught_up = |quiet| Claim::Own(Standbys::CaughtUp { quiet }, Span::Full);
    assert_eq!(recorded.claim(0, 1, 1, Claim::Own(Standbys::Lacking, Span::Full)), Some(1));
    assert_eq!(recorded.witness.quiet(at(10)), None, "a node may still acknowledge alone");
    let outdated = recorded.witness.quiet(at(11)).unwrap();
    assert_eq!(recorded.claim(12, 1, 1, Claim::Own(Standbys::Lacking, Span::Full)), Some(1));
    assert_eq!(recorded.claim(30, 1, 1, caught_up(outdated)), Some(1));
    assert_eq!(recorded.claim(50, 2, 1, take_over(0)), None);

    let of_predecessor = recorded.witness.quiet(at(50)).unwrap();
    recorded.witness = Witness::new(at(50), at(50), TERMS, 2);
    assert_eq!(recorded.claim(70, 1, 1, caught_up(of_predecessor)), Some(1));
    assert_eq!(recorded.claim(90, 2, 1, take_over(0)), None);
    let quiet = recorded.witness.quiet(at(90)).unwrap();
    assert_eq!(recorded.claim(91, 1, 1, caught_up(quiet)), Some(1));
    assert_eq!(recorded.claim(110, 2, 1, take_over(0)), Some(2));
}

#[test]
fn a_restored_cluster_replaces_only_an_owner_without_a_lease() {
    let mut recorded =
        Recorded { witness: Witness::new(Duration::ZERO, Duration::ZERO, TERMS, 1), ownership: None };
    assert_eq!(recorded.claim(0, 1, 7, OWN), Some(7));
    assert_eq!(recorded.claim(10, 9, 2, Claim::Restore), None);
    assert_eq!(recorded.claim(12, 9, 2, Claim::Restore), Some(8));
    assert_eq!(recorded.claim(13, 9, 2, OWN), None, "it has not begun the epoch");
    assert_eq!(recorded.claim(13, 9, 8, OWN), Some(8));
    assert_eq!(recorded.claim(30, 1, 7, OWN), None);
    assert_eq!(recorded.claim(30, 2, 7, take_over(0)), None, "it is a copy of the former owner");
}

#[test]
fn an_owner_is_replaced_early_only_if_all_of_its_nodes_have_agreed_to_that() {
    let at = |seconds: u64| Duration::from_secs(100 + seconds);
    let short = Claim::Own(Standbys::AsBefore, Span::Short);
    let early = Claim::TakeOver { silent: Duration::ZERO, after: Span::Short };
    let mut recorded = Recorded { witness: Witness::new(at(0), at(0), TERMS, 1), ownership: None };
    assert_eq!(recorded.claim(20, 1, 1, OWN), Some(1));
    assert_eq!(recorded.claim(21, 1, 1, short), Some(1));
    assert_eq!(recorded.claim(30, 2, 1, early), None, "one of its nodes has a whole lease");
    assert_eq!(recorded.claim(31, 1, 1, short), Some(1));
    assert_eq!(recorded.claim(33, 2, 1, early), None);
    assert_eq!(recorded.claim(34, 2, 1, take_over(0)), None, "the owner answers this standby");
    assert_eq!(recorded.claim(34, 2, 1, early), Some(2));
    assert_eq!(recorded.claim(44, 3, 1, early), None, "the first standby may still begin its epoch");

    assert_eq!(recorded.claim(45, 2, 2, short), Some(2));
    recorded.witness = Witness::new(at(70), at(68), TERMS, 2);
    assert_eq!(recorded.claim(70, 3, 2, early), None, "the former leader may have consented");
    recorded.witness = Witness::new(at(90), at(70), TERMS, 3);
    assert_eq!(recorded.claim(90, 3, 2, take_over(0)), None, "the owner has had nobody to ask");
    assert_eq!(recorded.claim(90, 3, 2, early), Some(3));
}
