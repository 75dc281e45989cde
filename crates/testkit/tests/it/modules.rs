//! Checks that the top-level modules of a crate, and the commands of `cli`, do not import each other in a circle.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use crate::tidy::{root, sources};

const WITHOUT_CIRCLES: [&str; 14] = [
    "api",
    "auth",
    "cli",
    "dashboard",
    "edge",
    "engine",
    "gateway",
    "regions",
    "router",
    "server",
    "service",
    "telemetry",
    "tools",
    "workers",
];

/// The modules that each module imports. `lib` stands for the items that the root file defines itself.
type Imports = BTreeMap<String, BTreeSet<String>>;

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}

/// The paths at the beginning of a text: one, or the members of a group in braces.
fn paths(text: &str) -> Vec<&str> {
    let Some(group) = text.strip_prefix('{') else { return vec![text] };
    let (mut members, mut start, mut depth) = (Vec::new(), 0, 0);
    for (index, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                members.push(&group[start..index]);
                start = index + 1;
                if character == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    members
}

/// A file without its comments and unit tests.
fn code(source: &str) -> String {
    let before_tests = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    before_tests.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// The top-level module that a file belongs to.
fn module(file: &Path) -> String {
    match words(file.to_str().unwrap()).next().unwrap() {
        "main" | "mod" => "lib".to_owned(),
        name => name.to_owned(),
    }
}

/// Reads the imports between the modules in a directory from its files, which are named from there. Paths reach these
/// modules through `prefix`, such as `crate::`.
fn imports(files: &[(&Path, &str)], prefix: &str) -> Imports {
    let mut imports: Imports = files.iter().map(|(file, _)| (module(file), BTreeSet::new())).collect();
    let mut homes: BTreeMap<String, String> =
        imports.keys().map(|name| (name.clone(), name.clone())).collect();
    imports.insert("lib".to_owned(), homes.keys().filter(|name| *name != "lib").cloned().collect());
    let root = code(files.iter().find(|(file, _)| module(file) == "lib").unwrap().1);
    for statement in root.split("use ").skip(1) {
        for path in paths(
            statement.split(';').next().unwrap().trim_start_matches("self::").trim_start_matches(prefix),
        ) {
            for name in words(path).skip(1) {
                homes.entry(name.to_owned()).or_insert_with(|| words(path).next().unwrap().to_owned());
            }
        }
    }
    let is_test = |file: &Path, source: &str| file.ends_with("tests.rs") || source.contains("\n#[test]");
    for (file, source) in files.iter().filter(|(file, source)| !is_test(file, source)) {
        let depth = file.components().count() - usize::from(file.ends_with("mod.rs"));
        let code = code(source).replace(&"super::".repeat(depth.max(1)), prefix);
        let names = code.split(prefix).skip(1).flat_map(paths).filter_map(|path| words(path).next());
        let used = names.map(|name| homes.get(name).map_or("lib", String::as_str).to_owned());
        imports.get_mut(&module(file)).unwrap().extend(used.filter(|used| *used != module(file)));
    }
    imports
}

fn find_circle(imports: &Imports) -> Option<String> {
    fn extend<'a>(imports: &'a Imports, path: &[&'a str], next: &'a str) -> Option<String> {
        let longer = [path, &[next]].concat();
        match path.iter().position(|module| *module == next) {
            Some(start) => Some(longer[start..].join(" -> ")),
            None => imports.get(next)?.iter().find_map(|used| extend(imports, &longer, used)),
        }
    }
    extend(imports, &[], "lib")
}

fn crate_imports(name: &str) -> Imports {
    directory_imports(&format!("crates/{name}/src"), "crate::")
}

fn directory_imports(directory: &str, prefix: &str) -> Imports {
    let (directory, sources) = (root().join(directory), sources());
    let files = sources
        .iter()
        .filter_map(|(path, source)| Some((path.strip_prefix(&directory).ok()?, source.as_str())));
    imports(&files.collect::<Vec<_>>(), prefix)
}

#[test]
fn modules_form_no_circle() {
    let circles = WITHOUT_CIRCLES.iter().filter_map(|name| Some((name, find_circle(&crate_imports(name))?)));
    assert_eq!(circles.collect::<Vec<_>>(), []);
}

#[test]
fn commands_form_no_circle() {
    let imports = directory_imports("crates/cli/src/commands", "commands::");
    assert!(imports["start"].contains("workflow_files"));
    assert_eq!(find_circle(&imports), None);
}

#[test]
fn no_protocol_of_the_gateway_imports_another() {
    let mut imports = crate_imports("gateway");
    imports.remove("lib");
    assert!(imports["http"].contains("pipeline") && imports["grpc"].contains("pipeline"));
    for (module, used) in imports {
        let is_protocol = |name: &String| root().join("crates/gateway/src").join(name).is_dir();
        assert!(!used.iter().any(is_protocol), "{module} imports {used:?}");
    }
}

#[test]
fn a_circle_is_found_however_the_import_is_written() {
    let circle = |source: &str| {
        let root = "mod a; mod b; pub use a::{First, Second}; use other::Result; struct Shared;";
        let files = [("lib.rs", root), ("a.rs", "use super::b;"), ("b/inner.rs", source)];
        find_circle(&imports(&files.map(|(file, source)| (Path::new(file), source)), "crate::"))
    };
    for source in ["use crate::{b::{x, y}, a};", "use crate::Second;", "fn f() { super::super::a::f() }"] {
        assert_eq!(circle(source).as_deref(), Some("a -> b -> a"), "{source}");
    }
    assert_eq!(circle("use crate::Shared;").as_deref(), Some("lib -> a -> b -> lib"));
    assert_eq!(circle("// See crate::a.\nuse crate::{Result, b::{a}};\nuse super::a;"), None);
}

#[test]
fn a_circle_is_found_below_any_root_but_not_through_a_file_of_tests() {
    let circle = |root: &str, prefix: &str, source: &str| {
        let files = [(root, "mod a; mod b; struct Shared;"), ("a.rs", "use super::b;"), ("b.rs", source)];
        find_circle(&imports(&files.map(|(file, source)| (Path::new(file), source)), prefix))
    };
    assert_eq!(circle("main.rs", "crate::", "use crate::Shared;").as_deref(), Some("lib -> a -> b -> lib"));
    assert_eq!(circle("main.rs", "crate::", "use crate::Shared;\n#[test]\nfn test() {}"), None);
    assert_eq!(circle("mod.rs", "commands::", "use crate::{commands::a};").as_deref(), Some("a -> b -> a"));
    assert_eq!(circle("mod.rs", "commands::", "use crate::a;"), None);
}
