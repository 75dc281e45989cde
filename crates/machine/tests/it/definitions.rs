//! The search for unreferenced definitions, while the tables change between its pages.

use ids::{Digest, Position};
use machine::{Command, DefinitionSearch, Key};

use crate::script::Script;

fn define(script: &mut Script, name: &str) {
    script.run("define", &format!("name: {name}\nretention: 1s\nsteps:\n  - {{id: a, value: input}}\n"));
}

fn definitions(script: &Script) -> usize {
    script.tables.iter().filter(|(key, _)| matches!(key, Key::Definition(_))).count()
}

/// Reads one row at a time to the end. Returns the number of pages and the result.
fn finish(mut search: DefinitionSearch, script: &Script) -> (usize, (Vec<Digest>, Position)) {
    (1..100).find_map(|pages| Some((pages, search.advance(&script.tables, 1)?))).unwrap()
}

#[test]
fn the_search_ends_once_every_definition_is_referenced() {
    let mut script = Script::new();
    for (name, starts) in [("old", ["start 1", "start 2"]), ("new", ["start 3", "start 4"])] {
        define(&mut script, name);
        for start in starts {
            script.run(start, "");
        }
    }
    let (pages, (found, _)) = finish(DefinitionSearch::new(&script.tables), &script);
    assert_eq!((pages, found.len()), (2 + 3, 0), "two definitions, and sessions up to the third");

    define(&mut script, "unused");
    let (pages, (found, _)) = finish(DefinitionSearch::new(&script.tables), &script);
    assert_eq!((pages, found.len()), (3 + 4, 1));
}

#[test]
fn a_reference_that_the_search_has_missed_keeps_its_definition() {
    let mut script = Script::new();
    define(&mut script, "used");
    script.run("start 2", "");
    script.run("start 3", "");
    define(&mut script, "unused");
    let mark =
        |script: &mut Script, (definitions, at)| script.apply(Command::Unreferenced { definitions, at });
    let (_, first) = finish(DefinitionSearch::new(&script.tables), &script);
    mark(&mut script, first);

    let mut search = DefinitionSearch::new(&script.tables);
    assert_eq!(search.advance(&script.tables, 3), None);
    script.run("start 1", "");
    let (_, second) = finish(search, &script);
    assert_eq!(second.0.len(), 1, "the search had passed the place of that session");
    // The first result sets the mark again. Neither removes the definition, because both are older than that mark.
    for _ in 0..2 {
        mark(&mut script, second.clone());
        assert_eq!(definitions(&script), 2);
    }
}
