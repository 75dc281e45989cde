//! Translates a template of OrKa tag by tag. The text between the tags stays as it is.

use workflow::yaml::Node;

use super::{
    Converter, List,
    expression::{Term, Translator},
};
use crate::names::verbatim;

/// Names that translated expressions use, and that a template therefore must not bind.
const OURS: [&str; 4] = ["steps", "session", "iteration", "last"];

/// The helper `get_debate_evolution` needs a loop, so it is replaced where it fills a tag.
const DEBATE_EVOLUTION: &str = "{% for past in get_past_loops() %}Round {{ loop.index }}: Agreement \
    {{ past.agreement_score | default('Unknown') }}{{ '' if loop.last else ' -> ' }}\
    {% else %}First round of debate{% endfor %}";

impl Converter<'_, '_> {
    /// `variables` are those that OrKa has only in this kind of template.
    pub(super) fn translate(
        &mut self,
        node: &Node,
        source: &str,
        list: &List<'_>,
        variables: &[(&str, Term)],
    ) -> String {
        let bound = variables.iter().map(|(name, term)| ((*name).to_owned(), term.clone())).collect();
        let mut translator = Translator { list, reads: &mut self.reads, bound, lost: Vec::new() };
        let translated =
            translator.template(&source.replace("{{ get_debate_evolution() }}", DEBATE_EVOLUTION));
        let mut lost = translator.lost;
        let translated = translated.unwrap_or_else(|error| {
            lost.push(format!("the template is kept as plain text: {error}"));
            verbatim(source)
        });
        lost.iter().for_each(|message| self.notes.lost(node, message));
        translated
    }
}

/// The length of a tag's content, which `close` ends unless it is within a string or brackets.
fn content_len(text: &str, close: &str) -> Option<usize> {
    let (mut quote, mut depth, mut is_escaped) = (None, 0_usize, false);
    for (at, char) in text.char_indices() {
        match (quote, char) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some(_), '\\') => is_escaped = true,
            (Some(open), _) => quote = Some(open).filter(|open| *open != char),
            _ if depth == 0 && text[at..].starts_with(close) => return Some(at),
            (None, '\'' | '"') => quote = Some(char),
            (None, '(' | '[' | '{') => depth += 1,
            (None, ')' | ']' | '}') => depth = depth.saturating_sub(1),
            (None, _) => {}
        }
    }
    None
}

impl Translator<'_, '_> {
    fn template(&mut self, source: &str) -> Result<String, String> {
        let syntax = minijinja::syntax::SyntaxConfig::default();
        minijinja::machinery::parse(source, "prompt", syntax).map_err(|error| error.to_string())?;
        let (mut translated, mut rest, mut blocks) = (String::new(), source, Vec::new());
        let opens = |text: &str| {
            text.match_indices('{').map(|(at, _)| at).find(|at| text[at + 1..].starts_with(['{', '%', '#']))
        };
        while let Some(at) = opens(rest) {
            let (open, inside) = (&rest[at..at + 2], &rest[at + 2..]);
            translated.push_str(&rest[..at]);
            let close = if open == "{{" { "}}" } else { "%}" };
            let len = if open == "{#" { inside.find("#}") } else { content_len(inside, close) };
            let content = &inside[..len.ok_or("a tag does not end")?];
            let code = content.strip_prefix(['-', '+']).unwrap_or(content);
            let before = &content[..content.len() - code.len()];
            let (code, after) = code.split_at(code.strip_suffix(['-', '+']).unwrap_or(code).len());
            let mut end = at + content.len() + 4;
            let code = match (open, code.trim()) {
                ("{{", code) => Some(self.parse(code)?.into_value(self).top()),
                ("{%", "raw") => {
                    let closing = rest[end..].find("endraw").ok_or("`raw` does not end")?;
                    end += closing;
                    None
                }
                ("{%", code) => Some(self.statement(code, source, &mut blocks)?),
                _ => None,
            };
            match code {
                Some(code) if code == "''" && before.is_empty() && after.is_empty() => {}
                Some(code) => translated.push_str(&format!("{open}{before} {code} {after}{close}")),
                None => translated.push_str(&rest[at..end]),
            }
            rest = &rest[end..];
        }
        Ok(translated + rest)
    }

    /// `blocks` has the number of bound names at the beginning of each open block.
    fn statement(&mut self, code: &str, source: &str, blocks: &mut Vec<usize>) -> Result<String, String> {
        let end = code.find(|char: char| !char.is_ascii_alphabetic()).unwrap_or(code.len());
        let (keyword, rest) = (&code[..end], code[end..].trim());
        Ok(match (keyword, rest.split_once('=')) {
            ("if" | "elif", _) => {
                blocks.extend((keyword == "if").then_some(self.bound.len()));
                format!("{keyword} {}", self.parse(rest)?.into_value(self).top())
            }
            ("for", _) => {
                let (targets, items) = rest.split_once(" in ").ok_or("expected `for NAME in LIST`")?;
                let (items, condition) =
                    items.split_once(" if ").filter(|_| !items.contains(" else ")).unzip();
                let items = items.or_else(|| Some(rest.split_once(" in ")?.1)).unwrap_or_default();
                let items = self.parse(items)?.into_value(self).operand();
                blocks.push(self.bound.len());
                self.bound.push(("loop".to_owned(), Term::value("loop")));
                let targets = self.bind(targets, false);
                let condition = condition.map(|code| self.parse(code)).transpose()?;
                let condition = condition.map(|term| format!(" if {}", term.into_value(self).top()));
                format!("for {targets} in {items}{}", condition.unwrap_or_default())
            }
            ("set", Some((targets, value))) => {
                let (name, term) = (targets.trim(), self.parse(value)?);
                let is_only = source.matches(&format!("set {name} ")).count() == 1;
                let code = term.clone().into_value(self).top();
                let targets = self.bind(targets, !blocks.is_empty());
                // The fields of an agent are translated where they are read.
                if is_only && matches!(term, Term::Agent(_) | Term::Outputs(_)) {
                    self.bound.push((name.to_owned(), term));
                }
                format!("set {targets} = {code}")
            }
            ("set", None) => format!("set {}", self.bind(rest, !blocks.is_empty())),
            ("endfor" | "endif", _) => {
                let outer = blocks.pop().filter(|_| keyword == "endfor");
                self.bound.truncate(outer.unwrap_or(usize::MAX));
                keyword.to_owned()
            }
            ("else" | "endset", _) => keyword.to_owned(),
            _ => return Err(format!("`{keyword}` is not supported")),
        })
    }

    fn bind(&mut self, targets: &str, may_be_unset: bool) -> String {
        let names = targets.trim().trim_matches(['(', ')']).split(',').map(str::trim).map(|name| {
            let own = if OURS.contains(&name) { format!("{name}_") } else { name.to_owned() };
            let term = if may_be_unset { Term::maybe(own.clone()) } else { Term::value(own.clone()) };
            self.bound.push((name.to_owned(), term));
            own
        });
        names.collect::<Vec<_>>().join(", ")
    }
}
