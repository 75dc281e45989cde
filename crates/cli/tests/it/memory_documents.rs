//! `memory import-documents`.

use std::fs;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::fixture::Fixture;

#[tokio::test]
async fn a_second_import_replaces_the_pieces_of_its_documents_and_no_others() {
    let (node, temp) = (Fixture::start("").await, tempfile::tempdir().unwrap());
    let import = async |path: &str| {
        let mut command = Command::new(testkit::binary().unwrap());
        command.current_dir(temp.path()).args(["memory", "import-documents", "shop", path]);
        let output =
            command.args(["--piece-chars", "100", "--url", &node.node.url()]).output().await.unwrap();
        String::from_utf8(if output.status.success() { output.stdout } else { output.stderr }).unwrap()
    };
    let write = |name: &str, bytes: &[u8]| fs::write(temp.path().join("faq").join(name), bytes).unwrap();
    // No two of these fit into one piece.
    let section = |number| format!("# Rule {number}\r\n\r\n{}\r\n\r\n", "Parcels take four days. ".repeat(3));
    let sections = |count: usize| (0..count).map(section).collect::<String>();
    fs::create_dir(temp.path().join("faq")).unwrap();
    write("a.md", sections(130).as_bytes());
    write("b.txt", &"\u{feff}Zoë pays.".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    write("logo.png", b"\x89PNG\0");
    write("c.txt", b"Zo\xeb");
    assert!(import("faq").await.contains("c.txt"));
    assert_eq!(node.get("/v1/memory/shop").await.0, 404, "nothing is written if a file is wrong");

    write("c.txt", b"");
    let printed = import("faq").await;
    assert!(printed.contains("faq/a.md: 130 pieces, 130 written, 0 removed"), "{printed}");
    node.post("/v1/memory/shop/records", &json!({"records": [{"key": "faq/a.md#09999", "content": "mine"}]}))
        .await;
    write("a.md", (sections(1) + &section(7)).as_bytes());
    assert_eq!(import("./faq/a.md").await.trim(), "faq/a.md: 2 pieces, 1 written, 128 removed");

    let (_, page) = node.get("/v1/memory/shop/records").await;
    let keys: Vec<&Value> = page["records"].as_array().unwrap().iter().map(|record| &record["key"]).collect();
    assert_eq!(json!(keys), json!(["faq/a.md#00001", "faq/a.md#00002", "faq/a.md#09999", "faq/b.txt#00001"]));
    let last = &page["records"][3];
    assert_eq!(
        json!([last["content"], last["metadata"]]),
        json!(["Zoë pays.", {"document": "faq/b.txt", "piece": 1}])
    );
}

#[tokio::test]
async fn a_pipe_is_read_once() {
    let node = Fixture::start("").await;
    let script = "echo Hello | \"$0\" memory import-documents shop /dev/stdin --name a --url \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", script]).arg(testkit::binary().unwrap()).arg(node.node.url());
    let output = command.output().await.unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a: 1 pieces, 1 written, 0 removed\n", "{output:?}");
}
