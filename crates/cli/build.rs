//! Lists the files of the Helm chart for `deploy generate`, so that none can be forgotten.

use std::{env, fs, io, path::Path};

/// Relative to this package, in which a build script runs.
const CHART: &str = "../../deploy/helm/orchestra";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={CHART}");
    let mut paths = Vec::new();
    list("", &mut paths)?;
    paths.sort();
    let entry = |path: &String| {
        let source = format!("/{CHART}/{path}");
        format!("({path:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {source:?}))),\n")
    };
    let entries: String = paths.iter().map(entry).collect();
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("chart.rs"), format!("&[\n{entries}]\n"))
}

/// Adds the files in a directory of the chart, whose path is empty or ends with a slash.
fn list(directory: &str, paths: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(Path::new(CHART).join(directory))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir() {
            list(&format!("{directory}{name}/"), paths)?;
        } else if !name.starts_with('.') {
            // Hidden files are those of editors, and need not be text.
            paths.push(format!("{directory}{name}"));
        }
    }
    Ok(())
}
