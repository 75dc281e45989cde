//! Files that are generated from the code, and kept in the repository.

use std::{env, fs, path::Path};

/// Checks that a file, named from the root of the repository, has this text. With `UPDATE_EXPECT` set, writes it.
///
/// # Panics
///
/// The file differs. The message shows the first line that does.
#[track_caller]
pub fn expect_file(path: &str, text: &str) {
    // Read at run time, because another clone may have built this test.
    let package = env::var("CARGO_MANIFEST_DIR").expect("tests are run by cargo");
    let root = Path::new(&package).ancestors().find(|directory| directory.join("Cargo.lock").exists());
    let file = root.expect("the package is in a workspace").join(path);
    let stored = fs::read_to_string(&file).unwrap_or_default();
    if stored == text {
        return;
    }
    if env::var_os("UPDATE_EXPECT").is_some() {
        return fs::write(file, text).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
    let equal =
        stored.lines().zip(text.lines()).take_while(|(stored, generated)| stored == generated).count();
    let [stored, generated] =
        [stored.as_str(), text].map(|text| text.lines().nth(equal).unwrap_or("(the end)"));
    panic!(
        "{path}:{} is out of date; run `make generate`\n   stored: {stored}\ngenerated: {generated}",
        equal + 1
    );
}
