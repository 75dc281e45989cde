//! Splits the text of a document into pieces that a search can find and a model can be sent.

use api::{
    ApiError, Result, error,
    memory::{DOCUMENT_BYTES_MAX, Document, DocumentFormat},
};
use icu_normalizer::ComposingNormalizerBorrowed;
use text_splitter::{ChunkConfig, MarkdownSplitter, TextSplitter};

const PIECE_CHARS_DEFAULT: usize = 1_500;
const PIECE_CHARS_MIN: usize = 100;
/// A piece and a heading of this length fit into a record, whatever their characters.
const PIECE_CHARS_MAX: usize = 8_000;
/// The key of a piece has five digits.
const PIECES_MAX: usize = 99_999;
/// The splitter's time grows with the square of its text, so it gets about this many pieces at once.
const PIECES_PER_SECTION: usize = 32;

/// The pieces of a document, in their order.
pub(super) fn pieces(document: &Document) -> Result<Vec<String>> {
    let chars = document.piece_chars.unwrap_or(PIECE_CHARS_DEFAULT);
    if !(PIECE_CHARS_MIN..=PIECE_CHARS_MAX).contains(&chars) {
        let detail = format!("piece_chars: expected {PIECE_CHARS_MIN} to {PIECE_CHARS_MAX}, found {chars}");
        return Err(ApiError::invalid(detail));
    }
    let overlap = document.overlap_chars.unwrap_or(0);
    let config = ChunkConfig::new(chars).with_overlap(overlap).ok().filter(|_| overlap <= chars / 2);
    let config = config.ok_or_else(|| {
        ApiError::invalid(format!("overlap_chars: expected at most {}, found {overlap}", chars / 2))
    })?;
    let text = normalized(&document.text)?;
    let sections = sections(&text, chars * PIECES_PER_SECTION);
    let pieces: Vec<String> = match document.format.or_else(|| DocumentFormat::of_name(&document.name)) {
        Some(DocumentFormat::Markdown) => {
            let splitter = MarkdownSplitter::new(config);
            with_headings(sections.flat_map(|section| splitter.chunks(section)))
                .take(PIECES_MAX + 1)
                .collect()
        }
        Some(DocumentFormat::Text) | None => {
            let splitter = TextSplitter::new(config);
            let chunks = sections.flat_map(|section| splitter.chunks(section));
            chunks.map(str::to_owned).take(PIECES_MAX + 1).collect()
        }
    };
    if pieces.len() > PIECES_MAX {
        let detail = format!("text: it has more than {PIECES_MAX} pieces; raise piece_chars");
        return Err(ApiError::new(error::TOO_LARGE, detail));
    }
    Ok(pieces)
}

/// The same text for all the ways in which systems save it.
fn normalized(text: &str) -> Result<String> {
    if text.len() > DOCUMENT_BYTES_MAX {
        let detail = format!("text: expected at most 8 MiB, found {} bytes; import it in parts", text.len());
        return Err(ApiError::new(error::TOO_LARGE, detail));
    }
    if text.contains('\0') {
        let detail = "text: it has a NUL character, as a binary file or UTF-16 that was read as UTF-8 does";
        return Err(ApiError::invalid(detail));
    }
    // DOS ends a file with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\u{1a}');
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // macOS may save `é` as two characters, which a search for the single one would not find.
    Ok(ComposingNormalizerBorrowed::new_nfc().normalize(&text).into_owned())
}

/// Cuts a text into sections of at most `bytes`, each at the best boundary in its second half.
fn sections(mut rest: &str, bytes: usize) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let window = &rest[..rest.floor_char_boundary(bytes)];
        let boundaries = ["\n\n#", "\n\n", "\n", " "].into_iter().filter_map(|mark| window.rfind(mark));
        let boundary = boundaries.filter(|_| window.len() < rest.len()).find(|at| *at > bytes / 2);
        let (section, later) = rest.split_at(boundary.unwrap_or(window.len()));
        rest = later;
        (!section.is_empty()).then_some(section)
    })
}

/// Joins a piece that has only headings to the next one. Alone, it would be the best match and tell nothing.
fn with_headings<'a>(mut chunks: impl Iterator<Item = &'a str>) -> impl Iterator<Item = String> {
    std::iter::from_fn(move || {
        let chunk = chunks.next()?;
        let is_bare = chunk.lines().all(|line| line.starts_with('#') || line.trim().is_empty());
        let next = if is_bare { chunks.next() } else { None };
        Some(next.map_or_else(|| chunk.to_owned(), |next| format!("{chunk}\n\n{next}")))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn document(name: &str, text: &str) -> Document {
        Document { name: name.into(), text: text.into(), piece_chars: Some(100), ..Document::default() }
    }

    #[test]
    fn markdown_is_split_before_headings_and_leaves_none_alone() {
        let (short, long) = ("Parcels take four days.", "Returns are free within thirty days. ".repeat(6));
        let text = format!("# Delivery\n\n{short}\n\n# Returns\n\n{long}\n");
        let pieces = pieces(&document("faq.MD", &text)).unwrap();
        assert_eq!(pieces[0], format!("# Delivery\n\n{short}"));
        assert!(pieces[1].starts_with("# Returns\n\nReturns are free"), "{pieces:?}");
    }

    #[test]
    fn a_text_has_the_same_pieces_however_it_was_saved() {
        let text = "The café opens at nine.\nIt closes at five.\n\n".repeat(5);
        let expected = pieces(&document("a.txt", &text)).unwrap();
        assert!(expected.len() > 1);
        for saved in [
            format!("\u{feff}{}\u{1a}", text.replace('\n', "\r\n")),
            text.replace('\n', "\r"),
            text.replace('é', "e\u{301}"),
        ] {
            assert_eq!(pieces(&document("a.txt", &saved)).unwrap(), expected);
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (wrong, field) in [
            (document("a", "H\0i\0"), "text: it has a NUL"),
            (Document { piece_chars: Some(0), ..document("a", "") }, "piece_chars: expected 100 to"),
            (Document { overlap_chars: Some(51), ..document("a", "") }, "overlap_chars: expected at most 50"),
        ] {
            assert!(pieces(&wrong).unwrap_err().detail.starts_with(field), "{field}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn pieces_are_small_and_lose_nothing_but_white_space(
            words in prop::collection::vec("(\n|\n\n|\n\n# |\n```\n| |\\. |)[a-zé語😀]{1,12}", 0..600),
            name in "a\\.(md|txt)",
        ) {
            let text = words.concat();
            let pieces = pieces(&document(&name, &text)).unwrap();
            prop_assert!(pieces.iter().all(|piece| (1..=202).contains(&piece.chars().count())));
            let visible = |text: &str| text.split_whitespace().collect::<String>();
            prop_assert_eq!(visible(&pieces.concat()), visible(&text));
        }
    }
}
