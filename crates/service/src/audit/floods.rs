//! Bounds the entries that requests without an effect can cause. What exceeds an allowance is counted, not dropped.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv6Addr},
};

use api::audit::{AuditEntry, AuditOutcome};

/// In each period, a known caller gets this many entries of their own for each kind of refusal.
const KNOWN_ALLOWANCE: u32 = 20;
/// The same for an address without a valid credential.
const STRANGER_ALLOWANCE: u32 = 3;
/// Numbers of senders that are told apart in a period. Strangers have their own, so they cannot hide a known caller.
const KNOWN_MAX: usize = 1_000;
const STRANGERS_MAX: usize = 10;
/// The action of a count that covers more than one.
const SEVERAL: &str = "Several";

#[derive(PartialEq, Eq, Hash)]
enum Sender {
    /// Tenant and subject. Not the credential, of which a subject may get any number.
    Known(Option<String>, String),
    Address(IpAddr),
    /// All that are not told apart.
    Others,
}

#[derive(Default)]
struct Tally {
    recorded: u32,
    /// The first of the counted requests, without what the others do not share.
    counted: Option<AuditEntry>,
    actions: BTreeMap<String, u64>,
}

/// The requests of the present period.
#[derive(Default)]
pub(super) struct Floods {
    known: HashMap<(Sender, AuditOutcome), Tally>,
    strangers: HashMap<(Sender, AuditOutcome), Tally>,
}

impl Floods {
    /// Returns the entry if it is within the allowance of its sender and there is room. Otherwise counts it.
    pub(super) fn admit(&mut self, entry: AuditEntry, has_room: bool) -> Option<AuditEntry> {
        let (tallies, senders_max, allowance, sender) = match &entry.subject {
            Some(subject) => {
                let allowance = if entry.outcome == AuditOutcome::Done { 1 } else { KNOWN_ALLOWANCE };
                (&mut self.known, KNOWN_MAX, allowance, Sender::Known(entry.tenant.clone(), subject.clone()))
            }
            None => (&mut self.strangers, STRANGERS_MAX, STRANGER_ALLOWANCE, network(&entry)),
        };
        let key = (sender, entry.outcome);
        let is_told_apart = tallies.len() < senders_max || tallies.contains_key(&key);
        let tally =
            tallies.entry(if is_told_apart { key } else { (Sender::Others, entry.outcome) }).or_default();
        if is_told_apart && has_room && tally.recorded < allowance {
            tally.recorded += 1;
            return Some(entry);
        }
        *tally.actions.entry(entry.action.clone()).or_default() += 1;
        match &mut tally.counted {
            Some(counted) => keep_common(counted, &entry),
            None => tally.counted = Some(entry),
        }
        None
    }

    /// Ends the period, and returns an entry for each sender with counted requests. They need new ids.
    pub(super) fn end_period(&mut self) -> Vec<AuditEntry> {
        let summary = |Tally { counted, actions, .. }: Tally| {
            let request = serde_json::to_string(&actions).ok();
            Some(AuditEntry { count: actions.values().sum(), request, ..counted? })
        };
        self.known.drain().chain(self.strangers.drain()).filter_map(|(_, tally)| summary(tally)).collect()
    }
}

/// Whoever has one address of IPv6 usually has its whole /64.
fn network(entry: &AuditEntry) -> Sender {
    match entry.address.as_deref().and_then(|address| address.parse::<IpAddr>().ok()) {
        Some(IpAddr::V6(address)) => {
            Sender::Address(Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into())
        }
        Some(address) => Sender::Address(address),
        None => Sender::Others,
    }
}

fn keep_common(counted: &mut AuditEntry, entry: &AuditEntry) {
    for (kept, other) in [
        (&mut counted.object, &entry.object),
        (&mut counted.error, &entry.error),
        (&mut counted.subject, &entry.subject),
        (&mut counted.tenant, &entry.tenant),
        (&mut counted.credential, &entry.credential),
        (&mut counted.address, &entry.address),
        (&mut counted.protocol, &entry.protocol),
        (&mut counted.request_id, &entry.request_id),
    ] {
        if *kept != *other {
            *kept = None;
        }
    }
    if counted.roles != entry.roles {
        counted.roles.clear();
    }
    if counted.action != entry.action {
        SEVERAL.clone_into(&mut counted.action);
    }
}
