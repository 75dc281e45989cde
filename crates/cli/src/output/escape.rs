//! Keeps the text of users, models and workers from acting on whatever shows it: a terminal, a Markdown renderer, a
//! spreadsheet.

use std::{borrow::Cow, fmt::Write as _};

/// Whether a character commands a terminal, breaks a line, or overrides the direction of the text that follows.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all control characters but tabs and line ends. The escapes are those of JSON, so JSON keeps its value.
pub(crate) fn controls(text: &str) -> Cow<'_, str> {
    let is_escaped = |(index, character): (usize, char)| match character {
        '\n' | '\t' => false,
        '\r' => !text[index..].starts_with("\r\n"),
        _ => is_control(character),
    };
    if !text.char_indices().any(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for (index, character) in text.char_indices() {
        if is_escaped((index, character)) {
            // Writing to a string cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Escapes tabs and line ends as well, for text that has to stay in its line or its cell.
pub(crate) fn one_line(text: &str) -> String {
    controls(&text.replace('\n', "\\n").replace('\r', "\\r").replace('\t', "\\t")).into_owned()
}

/// Escapes what Markdown would take for markup within a line or a cell. Names such as `files[0]/write_all` stay as
/// they are.
pub(super) fn markdown(text: &str) -> String {
    // Brackets alone are no link.
    let has_link = ["](", "][", "]:", "[^", "[[", "[!"].iter().any(|link| text.contains(link));
    let (mut escaped, mut previous) = (String::with_capacity(text.len()), ' ');
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let next = characters.peek().copied().unwrap_or(' ');
        match character {
            '<' if !matches!(next, ' ' | '=') => escaped.push_str("&lt;"),
            '&' if next != ' ' => escaped.push_str("&amp;"),
            '_' if previous.is_alphanumeric() && next.is_alphanumeric() => escaped.push('_'),
            '\\' | '`' | '*' | '_' | '~' | '|' | '$' => escaped.extend(['\\', character]),
            '[' | ']' | '(' if has_link => escaped.extend(['\\', character]),
            _ => escaped.push(character),
        }
        previous = character;
    }
    escaped
}

/// Escapes text of several lines, none of which may become a heading, a list, a quotation or code.
pub(super) fn markdown_lines(text: &str) -> String {
    let escape = |line: &str| {
        let words = line.trim_start_matches([' ', '\t']);
        let indentation = "&nbsp;".repeat(line.len() - words.len());
        let mut words = one_line(&markdown(words));
        let digits = words.bytes().take_while(u8::is_ascii_digit).count();
        let markers: &[char] = if digits == 0 { &['#', '>', '-', '+', '='] } else { &['.', ')'] };
        if words[digits..].starts_with(markers) {
            words.insert(digits, '\\');
        }
        indentation + &words
    };
    // Two spaces keep a line break.
    text.lines().map(escape).collect::<Vec<_>>().join("  \n")
}

/// Puts JSON into a Markdown code block, whose fence is longer than any within.
pub(super) fn fenced(json: &str) -> String {
    let longest = json.split(|character| character != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest.max(3) + 1);
    format!("{fence}json\n{json}\n{fence}")
}

/// Quotes a name for a command that people copy into their shell, unless it is a plain name or the path of a step.
pub(crate) fn shell(word: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "_-./:@#[]".contains(character);
    if word.chars().all(is_plain) && !word.starts_with('#') {
        return word.to_owned();
    }
    format!("'{}'", one_line(word).replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn control_characters_become_escapes_that_json_reads_back() {
        let all = ('\0'..' ').chain('\u{7f}'..='\u{9f}').chain('\u{202a}'..='\u{202e}');
        let text: String = all.chain('\u{2066}'..='\u{2069}').chain(['\\', '\u{9b}']).collect();
        assert!(one_line(&text).chars().all(|character| character.is_ascii_graphic()));
        let printed = controls(&json!(text).to_string()).into_owned();
        assert!(printed.is_ascii() && !printed.contains('\u{7f}'), "{printed}");
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), text);
        assert_eq!(controls("60\r9000\u{8}"), r"60\u000d9000\u0008");
        let harmless = "a\tb\r\nשלום 👩\u{200d}💻\n";
        assert_eq!(controls(harmless), harmless);
    }

    #[test]
    fn markup_is_escaped_and_names_are_not() {
        for name in ["files[0]/repair#2/check_all", "ses_00002_p78", "p95 <= 5 s", "a & b", "-"] {
            assert_eq!(markdown(name), name);
        }
        assert_eq!(markdown("<b>a|b</b> &lt; *c* _d_"), r"&lt;b>a\|b&lt;/b> &amp;lt; \*c\* \_d\_");
        assert_eq!(markdown(r"![a](b) \`"), r"!\[a\]\(b) \\\`");
        let lines = markdown_lines("# a\r\n  - b\n12. c\n===\n```");
        assert_eq!(lines, "\\# a  \n&nbsp;&nbsp;\\- b  \n12\\. c  \n\\===  \n\\`\\`\\`");
        assert_eq!(fenced("\"````\""), "`````json\n\"````\"\n`````");
    }

    #[test]
    fn shell_words_stay_text() {
        assert_eq!(shell("desk#1/calls[0].refund/decision"), "desk#1/calls[0].refund/decision");
        assert_eq!(shell("it's $(late)"), r"'it'\''s $(late)'");
    }
}
