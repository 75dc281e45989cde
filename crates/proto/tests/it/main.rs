//! The SDKs for Python and TypeScript have the messages of the API in a file, which they load at run time.

use std::{fs, path::Path};

use prost::Message as _;
use prost_types::FileDescriptorSet;

#[test]
fn the_reference_of_each_sdk_has_the_version_and_the_messages_of_this_release() {
    let version = env!("CARGO_PKG_VERSION");
    let of_python = format!("\nversion = \"{version}\"\n");
    let of_typescript = format!("\n  \"version\": \"{version}\",\n");
    let mut files = FileDescriptorSet::decode(proto::api::DESCRIPTORS).unwrap();
    // Comments and positions in the source.
    files.file.iter_mut().for_each(|file| file.source_code_info = None);
    for (sdk, project, version, messages) in [
        ("python", "pyproject.toml", of_python, "src/orchestra/api.bin"),
        ("typescript", "package.json", of_typescript, "api.bin"),
    ] {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk").join(sdk);
        let project = fs::read_to_string(directory.join(project)).unwrap();
        assert!(project.contains(&version), "{sdk}: another version");
        let path = directory.join(messages);
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(&path, files.encode_to_vec()).unwrap();
        }
        let found = FileDescriptorSet::decode(fs::read(&path).unwrap().as_slice()).unwrap();
        assert!(found == files, "{} is out of date: run `make generate`", path.display());
    }
}

/// Programs generate their stubs from `workers.proto` alone.
#[test]
fn the_file_of_workers_imports_no_other() {
    let files = FileDescriptorSet::decode(proto::api::DESCRIPTORS).unwrap().file;
    let workers = files.iter().find(|file| file.name() == "orchestra/v1/workers.proto").unwrap();
    assert!(workers.dependency.is_empty(), "{:?}", workers.dependency);
}
