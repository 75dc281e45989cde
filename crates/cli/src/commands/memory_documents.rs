//! `memory import-documents`. The node splits the texts.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    path::{Component, Path, PathBuf},
};

use anyhow::{Context as _, anyhow, ensure};
use api::memory::{
    DOCUMENT_BYTES_MAX, DOCUMENT_NAME_BYTES_MAX, Document, DocumentFormat, IMPORT_DOCUMENT, ImportedDocument,
};
use clap::Args;
use encoding_rs::{Encoding, UTF_8};
use serde_json::{Map, Value, json};

use crate::{
    Remote,
    output::{self, Format, line, text, warn},
};

const STANDARD_INPUT: &str = "-";

#[derive(Debug, Args)]
pub(crate) struct DocumentsArgs {
    /// Namespace.
    namespace: String,
    /// Files, `-` for standard input, or directories. Of those, all files that end in .md, .markdown, .mdx, .txt,
    /// .text, .rst or .adoc are taken, except hidden ones.
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    /// The name of a single document. By default, each is named by its path from the current directory.
    #[arg(long)]
    name: Option<String>,
    /// Maximum number of characters of a piece, from 100 to 8000; 1500 by default.
    #[arg(long)]
    piece_chars: Option<usize>,
    /// How many characters a piece may repeat from the one before; by default none.
    #[arg(long)]
    overlap_chars: Option<usize>,
    /// Metadata for all pieces: a JSON object.
    #[arg(long, value_parser = object)]
    metadata: Option<Map<String, Value>>,
    /// The encoding of files without a byte order mark, such as windows-1252; UTF-8 by default.
    #[arg(long, value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    remote: Remote,
}

fn object(given: &str) -> Result<Map<String, Value>, serde_json::Error> {
    serde_json::from_str(given)
}

fn encoding(label: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or_else(|| "expected an encoding such as windows-1252, shift_jis or utf-16le".to_owned())
}

/// Checks all files, and then imports each.
pub(super) async fn import(args: DocumentsArgs) -> anyhow::Result<()> {
    let DocumentsArgs { namespace, paths, name, piece_chars, overlap_chars, metadata, encoding, remote } =
        args;
    let (files, encoding) = (find(&paths, name)?, encoding.unwrap_or(UTF_8));
    // A pipe would be empty the second time, which removes its document.
    let mut piped = BTreeMap::new();
    for (name, path) in &files {
        let text = read(path, encoding).context("nothing was imported")?;
        if path.as_os_str() == STANDARD_INPUT || !path.is_file() {
            piped.insert(name.clone(), text);
        }
    }
    let (client, mut results) = (remote.client()?, Vec::new());
    for (name, path) in files {
        let (format, metadata) = (DocumentFormat::of_name(&path.to_string_lossy()), metadata.clone());
        let content = piped.remove(&name).map_or_else(|| read(&path, encoding), Ok)?;
        let document = Document { name, text: content, format, piece_chars, overlap_chars, metadata };
        let call = client.call(&IMPORT_DOCUMENT).path(&namespace).body(&document);
        let sent = call.send_when_allowed().await;
        let ImportedDocument { pieces, written, removed } =
            sent.with_context(|| format!("{}: the import stopped here", path.display()))?.body;
        if remote.output != Format::Json {
            line(format!("{}: {pieces} pieces, {written} written, {removed} removed", text(&document.name)));
        }
        results
            .push(json!({"name": document.name, "pieces": pieces, "written": written, "removed": removed}));
    }
    if remote.output == Format::Json {
        output::json(&json!({"documents": results}));
    }
    Ok(())
}

/// The files by the names of their documents.
fn find(paths: &[PathBuf], name: Option<String>) -> anyhow::Result<BTreeMap<String, PathBuf>> {
    if paths.iter().any(|path| path.as_os_str() == STANDARD_INPUT) {
        let name =
            name.filter(|_| paths.len() == 1).context("standard input needs --name, and no other path")?;
        return Ok(BTreeMap::from([(name, STANDARD_INPUT.into())]));
    }
    let (here, mut files, mut others) = (std::env::current_dir()?, BTreeMap::new(), Vec::new());
    for path in paths {
        // What git ignores may well be the documents.
        for entry in
            ignore::WalkBuilder::new(path).standard_filters(false).hidden(true).follow_links(true).build()
        {
            let entry = entry?;
            if entry.path().is_dir() {
                continue;
            }
            if entry.depth() == 0 || DocumentFormat::of_name(&entry.file_name().to_string_lossy()).is_some() {
                files.insert(name_of(entry.path(), &here), entry.into_path());
            } else {
                others.push(entry.into_path());
            }
        }
    }
    if let Some(first) = others.first() {
        warn(&format!("{} files of other types are left out, such as {}", others.len(), first.display()));
    }
    ensure!(!files.is_empty(), "found no text or Markdown file; name any other file by itself");
    if let Some(name) = name {
        ensure!(files.len() == 1, "--name is for a single document, and there are {}", files.len());
        files = files.into_values().map(|path| (name.clone(), path)).collect();
    }
    for name in files.keys() {
        ensure!(
            name.len() <= DOCUMENT_NAME_BYTES_MAX,
            "{name}: a name has at most {DOCUMENT_NAME_BYTES_MAX} bytes"
        );
    }
    Ok(files)
}

/// The same for all spellings of a path, so that a second import finds the pieces of the first.
fn name_of(path: &Path, here: &Path) -> String {
    let mut whole = PathBuf::new();
    for component in here.join(path).components() {
        if component == Component::ParentDir {
            whole.pop();
        } else {
            whole.push(component);
        }
    }
    whole.strip_prefix(here).unwrap_or(&whole).to_string_lossy().into_owned()
}

fn read(path: &Path, encoding: &'static Encoding) -> anyhow::Result<String> {
    let (name, source): (String, Box<dyn io::Read>) = if path.as_os_str() == STANDARD_INPUT {
        ("standard input".to_owned(), Box::new(io::stdin()))
    } else {
        let name = path.display().to_string();
        let file = fs::File::open(path).with_context(|| name.clone())?;
        (name, Box::new(file))
    };
    // UTF-16 may take twice as much as the text.
    let (mut bytes, bytes_max) = (Vec::new(), 2 * DOCUMENT_BYTES_MAX + 2);
    source.take(bytes_max as u64 + 2).read_to_end(&mut bytes).with_context(|| name.clone())?;
    let too_large = || anyhow!("{name}: a document has at most 8 MiB; cut it into several files");
    ensure!(bytes.len() <= bytes_max, too_large());
    let text = decode(&bytes, encoding).context(name.clone())?;
    ensure!(text.len() <= DOCUMENT_BYTES_MAX, too_large());
    Ok(text)
}

/// A byte order mark decides over `encoding`.
fn decode(bytes: &[u8], encoding: &'static Encoding) -> anyhow::Result<String> {
    let (text, used, has_errors) = encoding.decode(bytes);
    ensure!(
        !has_errors && !text.contains('\0'),
        "it is no text in {}: convert a PDF or an office file to text first, or import this file by itself with \
         its --encoding, such as windows-1252 or utf-16le",
        used.name()
    );
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_decoded_by_its_mark_or_the_named_encoding_and_never_guessed() {
        let utf16: Vec<u8> = "\u{feff}Zoë".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let western = encoding("latin1").unwrap();
        for (bytes, encoding) in
            [("\u{feff}Zoë".as_bytes(), UTF_8), (utf16.as_slice(), western), (b"Zo\xeb".as_slice(), western)]
        {
            assert_eq!(decode(bytes, encoding).unwrap(), "Zoë");
        }
        for bytes in [b"Zo\xeb".as_slice(), b"H\0i\0"] {
            assert!(decode(bytes, UTF_8).unwrap_err().to_string().contains("--encoding"));
        }
    }

    #[test]
    fn all_spellings_of_a_path_name_the_same_document() {
        let name = |path: &str| name_of(Path::new(path), Path::new("/shop"));
        for path in ["faq/a.md", "./faq//a.md", "/shop/faq/a.md", "../shop/faq/a.md"] {
            assert_eq!(name(path), "faq/a.md");
        }
        assert_eq!(name("../a.md"), "/a.md");
    }
}
