//! Checks that the requirements in requirements.tsv name tests that CI runs.

use std::{collections::BTreeSet, fs};

use crate::tidy::{root, sources};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Returns the names of the test functions in a source file, except for ignored ones.
fn test_functions(source: &str) -> Vec<&str> {
    let (mut names, mut is_test, mut is_ignored) = (Vec::new(), false, false);
    for line in source.lines().map(str::trim) {
        is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
        is_ignored |= line.starts_with("#[ignore");
        if let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ") {
            if is_test && !is_ignored {
                names.extend(signature.split('(').next());
            }
            (is_test, is_ignored) = (false, false);
        }
    }
    names
}

/// Returns the names of all test functions, and the `make` command of each other part of CI.
fn tests_in_ci() -> BTreeSet<String> {
    let (ci, sources) = (read(".ci/run"), sources());
    let always =
        ci.lines().filter_map(|line| line.strip_prefix("part ")?.split_once(" make ")?.1.split(' ').next());
    let suites =
        ci.lines().find_map(|line| line.strip_prefix("for suite in ")?.strip_suffix("; do")).unwrap();
    let targets = always
        .map(|target| format!("make {target}"))
        .chain(suites.split(' ').map(|suite| format!("make suite NAME={suite}")));
    sources.iter().flat_map(|(_, source)| test_functions(source)).map(str::to_owned).chain(targets).collect()
}

#[test]
fn helpers_and_ignored_functions_do_not_count_as_tests() {
    let source = "#[test]\nfn plain() {}\nfn helper() {}\n#[test]\n#[ignore]\nfn ignored() {}\n\
                  mod tests {\n#[tokio::test(start_paused = true)]\nasync fn paused() {}\n}";
    assert_eq!(test_functions(source), ["plain", "paused"]);
}

#[test]
fn every_requirement_has_a_state_that_tests_support() {
    let (table, known) = (read("crates/testkit/tests/it/requirements.tsv"), tests_in_ci());
    let mut ids = Vec::new();
    for row in table.lines().filter(|line| !line.starts_with('#')) {
        let mut cells = row.split('\t');
        let [id, state, requirement, tests, note] = std::array::from_fn(|_| cells.next().unwrap_or_default());
        assert!(!requirement.is_empty() && cells.next().is_none(), "{id}: expected three to five columns");
        assert!(["works", "partly", "not yet"].contains(&state), "{id}: unknown state {state:?}");
        assert_eq!(tests.is_empty(), state == "not yet", "{id} is {state:?}, and has the tests {tests:?}");
        assert!(state != "partly" || !note.is_empty(), "{id} does not say what is missing");
        for test in tests.split_terminator(", ") {
            assert!(known.contains(test), "{id} names {test}, which is no test that CI runs");
        }
        ids.push(id);
    }
    let expected = [('C', 102), ('X', 16)]
        .into_iter()
        .flat_map(|(prefix, count)| (1..=count).map(move |number| format!("{prefix}{number}")));
    assert_eq!(ids, expected.collect::<Vec<_>>());
}
