//! Checks the final values of a register against the history of its clients, and between nodes.

use testkit::history::{Action, Operation, Outcome, appends_are_linearizable};

use super::load::{DEADLINE, Load};

/// Returns the violations of a register, and an error if a node does not respond. Reads are retried: on a busy machine,
/// a node can be unavailable for a moment even after the last fault.
pub(super) async fn check(
    urls: &[String],
    load: &Load,
    register: &str,
    operations: &[Operation],
) -> (Vec<String>, anyhow::Result<()>) {
    let (mut reads, mut readable) = (Vec::new(), Ok(()));
    for (url, outcome) in read_final(urls, |url| load.read(url, register, DEADLINE)).await {
        match outcome {
            Outcome::Ok(values) => reads.push((url, values)),
            Outcome::Failed(why) | Outcome::Unknown(why) => {
                readable = Err(anyhow::anyhow!("cannot read register {register} from {url}: {why}"));
            }
        }
    }
    let is_of_register = |call: &&Operation| call.on == register && !matches!(call.action, Action::Start(_));
    let calls: Vec<Operation> = operations.iter().filter(is_of_register).cloned().collect();
    let mut violations = compare_final_reads(register, &calls, &reads);
    // The clients have stopped, so even the first read must have all that they saw.
    violations.extend(match reads.first() {
        Some((_, values)) => appends_are_linearizable(register, &calls, values),
        None => check_against_longest_read(register, calls),
    });
    (violations, readable)
}

/// Reads a register from one node after another. If their values differ, reads them all again, which tells a late
/// append from a lasting difference.
async fn read_final<'a, F: Future<Output = Outcome>>(
    urls: &'a [String],
    read: impl Fn(&'a str) -> F,
) -> Vec<(&'a str, Outcome)> {
    let mut reads = Vec::new();
    for _ in 0..2 {
        for url in urls {
            reads.push((url.as_str(), read(url).await));
        }
        let mut values = reads.iter().map(|(_, read)| read).filter(|read| matches!(read, Outcome::Ok(_)));
        if values.next().is_none_or(|first| values.all(|other| other == first)) {
            break;
        }
    }
    reads
}

/// Checks that nodes agree on a register. They were read one after another, and an append with an unknown result may
/// take effect in between, but only once.
fn compare_final_reads(register: &str, calls: &[Operation], reads: &[(&str, Vec<u64>)]) -> Vec<String> {
    let unknown = calls.iter().filter(|call| matches!(call.outcome, Outcome::Unknown(_)));
    let is_unknown = |value| unknown.clone().any(|call| call.action == Action::Append(value));
    let mut violations = Vec::new();
    for [(url, before), (next_url, after)] in reads.array_windows() {
        let is_late_append = |at: usize| is_unknown(after[at]) && !after[..at].contains(&after[at]);
        if !after.starts_with(before) || !(before.len()..after.len()).all(is_late_append) {
            violations.push(format!(
                "{register}: nodes disagree: {url} returned {before:?}, then {next_url} {after:?}"
            ));
        }
    }
    violations
}

/// Checks a register whose final values are unknown. The longest read of a client stands in for them, so appends that
/// may have followed it are left out.
fn check_against_longest_read(register: &str, mut calls: Vec<Operation>) -> Vec<String> {
    let reads = calls.iter().filter_map(|call| match (&call.action, &call.outcome) {
        (Action::Read, Outcome::Ok(values)) => Some((values.len(), call.called, values.clone())),
        _ => None,
    });
    let Some((_, read_at, values)) = reads.max() else { return Vec::new() };
    calls.retain(|call| match call.action {
        Action::Append(value) => values.contains(&value) || call.returned < read_at,
        _ => true,
    });
    appends_are_linearizable(register, &calls, &values)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn call(action: Action, outcome: Outcome, seconds: [u64; 2]) -> Operation {
        let [called, returned] = seconds.map(Duration::from_secs);
        Operation { client: 0, on: "r".into(), action, called, returned, outcome }
    }

    #[tokio::test]
    async fn nodes_are_read_again_only_if_their_values_differ() {
        let urls = ["a", "b"].map(String::from);
        for (of_b, order) in [
            (Outcome::Ok(vec![1]), "ab"),
            (Outcome::Unknown("timed out".into()), "ab"),
            (Outcome::Ok(vec![1, 2]), "abab"),
        ] {
            let read = |url| std::future::ready(if url == "a" { Outcome::Ok(vec![1]) } else { of_b.clone() });
            let reads = read_final(&urls, read).await;
            assert_eq!(reads.iter().map(|(url, _)| *url).collect::<String>(), order, "{of_b:?}");
        }
    }

    #[test]
    fn only_appends_with_an_unknown_result_may_appear_between_final_reads() {
        let outcomes = [
            (1, Outcome::Ok(Vec::new())),
            (2, Outcome::Unknown("timed out".into())),
            (3, Outcome::Failed("refused".into())),
        ];
        let calls = outcomes.map(|(value, outcome)| call(Action::Append(value), outcome, [0, 1]));
        for (case, reads, violations) in [
            ("equal", [vec![1], vec![1], vec![1]], 0),
            ("late", [vec![1], vec![1, 2], vec![1, 2]], 0),
            ("late, then lost", [vec![1], vec![1, 2], vec![1]], 1),
            ("late, and twice", [vec![1], vec![1], vec![1, 2, 2]], 1),
            ("inserted", [vec![1], vec![1], vec![2, 1]], 1),
            ("acknowledged", [vec![], vec![1], vec![1]], 1),
            ("failed", [vec![1], vec![1], vec![1, 3]], 1),
            ("never appended", [vec![1], vec![1], vec![1, 4]], 1),
        ] {
            let found = compare_final_reads("r", &calls, &reads.map(|values| ("node", values)));
            assert_eq!(found.len(), violations, "{case}: {found:?}");
        }
    }

    #[test]
    fn without_final_values_only_appends_before_the_longest_read_can_be_missing() {
        let append = |value, seconds| call(Action::Append(value), Outcome::Ok(Vec::new()), seconds);
        let read = |values: &[u64], seconds| call(Action::Read, Outcome::Ok(values.to_vec()), seconds);
        for (case, calls, violations) in [
            ("never read", vec![append(1, [0, 1])], 0),
            ("appended later", vec![read(&[], [0, 1]), append(1, [2, 3])], 0),
            ("concurrent", vec![read(&[2], [1, 4]), append(1, [0, 2]), append(2, [0, 5])], 0),
            ("a slow read", vec![read(&[1], [0, 9]), read(&[], [1, 2]), append(1, [3, 4])], 0),
            ("lost", vec![read(&[], [4, 5]), append(1, [2, 3]), read(&[], [0, 1])], 1),
            ("lost after a read", vec![append(1, [0, 1]), read(&[1], [2, 3]), read(&[], [4, 5])], 1),
        ] {
            let found = check_against_longest_read("r", calls);
            assert_eq!(found.len(), violations, "{case}: {found:?}");
        }
    }
}
