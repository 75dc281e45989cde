//! Refuses a template that is too deep for the stack of an evaluation.
//!
//! The library limits the nesting of blocks and brackets. But it also recurses along a chain such as `a + b + c`, along
//! the `elif`s of a block, and into a value that one assignment after another has wrapped. So this reads only tokens.

use std::collections::HashMap;

use minijinja::{
    machinery::{self, Token},
    syntax::SyntaxConfig,
};

use super::{FRAMES_MAX, TEMPLATE_DEPTH_MAX};

/// Checks a template before it is parsed. Its syntax is left to the parser.
pub(super) fn check(template: &str) -> Result<(), String> {
    if template.len() <= TEMPLATE_DEPTH_MAX && !template.contains("recursive") {
        return Ok(());
    }
    let refuse = |offset: usize| {
        let line = template.get(..offset).unwrap_or(template).split('\n').count();
        Err(format!(
            "line {line}: more than {TEMPLATE_DEPTH_MAX} operators, filters, members or `elif`s in a row, with those \
             of the variables that the template sets; split it into several steps"
        ))
    };
    let (mut blocks, mut tag, mut offset) = (Blocks::default(), Tag::default(), 0);
    for (token, span) in machinery::tokenize(template, false, SyntaxConfig::default()).map_while(Result::ok) {
        offset = span.start_offset as usize;
        let depth = match token {
            Token::TemplateData(_) | Token::VariableStart | Token::BlockStart => {
                tag.is_statement = matches!(token, Token::BlockStart);
                0
            }
            Token::VariableEnd | Token::BlockEnd => blocks.end(std::mem::take(&mut tag)),
            token => tag.push(&token, &blocks),
        };
        if depth > TEMPLATE_DEPTH_MAX {
            return refuse(offset);
        }
    }
    // The parser also recurses into a tag that never ends.
    if blocks.end(tag) > TEMPLATE_DEPTH_MAX { refuse(offset) } else { Ok(()) }
}

/// What earlier tags add to the depth of a tag.
#[derive(Default)]
struct Blocks<'t> {
    /// The `elif`s so far in all open blocks.
    elifs: usize,
    /// For each open `if`, that number when it began.
    ifs: Vec<usize>,
    /// How deep the value of a name may be.
    names: HashMap<&'t str, usize>,
    /// Whether a loop calls itself, and so can wrap a value once in each frame.
    is_recursive: bool,
}

#[derive(Default)]
struct Tag<'t> {
    is_statement: bool,
    /// The first word of a statement.
    keyword: Option<&'t str>,
    current: Level,
    /// The levels around the open brackets.
    outer: Vec<Level>,
    /// The depth of the deepest name that it reads.
    read: usize,
    /// The names in an assignment.
    names: Vec<&'t str>,
    /// How many of those come before the value.
    targets: usize,
    is_recursive: bool,
}

/// What is between two brackets.
#[derive(Default)]
struct Level {
    /// The operators since the last comma.
    operators: usize,
    /// The depth of the deepest brackets since then.
    inner: usize,
    /// The depth of what came before that comma.
    earlier: usize,
}

impl Level {
    fn depth(&self) -> usize {
        self.earlier.max(self.operators + self.inner)
    }
}

impl<'t> Tag<'t> {
    fn is_assignment(&self) -> bool {
        matches!(self.keyword, Some("set" | "with" | "for"))
    }

    /// Returns a depth that the tag has at least.
    fn push(&mut self, token: &Token<'t>, blocks: &Blocks<'t>) -> usize {
        match *token {
            Token::Ident(word) if self.is_statement && self.keyword.is_none() => self.keyword = Some(word),
            Token::Ident("in") if self.keyword == Some("for") && self.targets == 0 => {
                self.end_targets();
            }
            Token::Ident("and" | "or" | "not" | "if" | "in" | "is") => self.current.operators += 1,
            Token::Ident(name) => {
                self.read = self.read.max(blocks.names.get(name).copied().unwrap_or(0));
                self.is_recursive |= name == "recursive" && self.keyword == Some("for");
                if self.is_assignment() {
                    self.names.push(name);
                }
            }
            Token::Assign if self.outer.is_empty() => self.end_targets(),
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                self.current.operators += 1;
                self.outer.push(std::mem::take(&mut self.current));
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => self.close(),
            // Each assignment of a `with` can wrap the one before it.
            Token::Comma if self.outer.is_empty() && self.keyword == Some("with") => {
                self.current = Level { operators: self.current.depth() + 1, ..Level::default() };
            }
            Token::Comma => self.current = Level { earlier: self.current.depth(), ..Level::default() },
            Token::Str(_) | Token::String(_) | Token::Int(_) | Token::Int128(_) | Token::Float(_) => {}
            _ => self.current.operators += 1,
        }
        self.outer.len() + self.current.depth()
    }

    fn end_targets(&mut self) {
        // The first ones are only written.
        if self.targets == 0 {
            self.read = 0;
        }
        self.targets = self.names.len();
    }

    fn close(&mut self) {
        if let Some(outer) = self.outer.pop() {
            self.current = Level { inner: outer.inner.max(self.current.depth()), ..outer };
        }
    }
}

impl<'t> Blocks<'t> {
    /// Returns the depth of a tag that has ended.
    fn end(&mut self, mut tag: Tag<'t>) -> usize {
        while !tag.outer.is_empty() {
            tag.close();
        }
        match tag.keyword {
            Some("if") => self.ifs.push(self.elifs),
            Some("elif") => self.elifs += 1,
            Some("endif") => self.elifs = self.ifs.pop().unwrap_or(0),
            _ => {}
        }
        self.is_recursive |= tag.is_recursive;
        let depth = tag.read + tag.current.depth();
        // A `set` with a body has no `=`.
        let targets = tag.names.iter().copied().take(tag.targets.max(1));
        for name in targets.chain((tag.keyword == Some("for")).then_some("loop")) {
            let known = self.names.entry(name).or_default();
            // A comma makes a tuple without any bracket.
            *known = (depth + 1).max(*known);
        }
        self.elifs + depth * if self.is_recursive { FRAMES_MAX } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_are_limited_and_long_templates_are_not() {
        let many = |text: &str| text.repeat(TEMPLATE_DEPTH_MAX + 1);
        for (before, link, after) in [
            ("{{ 1", " + 1", " }}"),
            ("{{ 1", " | int", " }}"),
            ("{{ input", ".a", " }}"),
            ("{{ input", "[0]", " }}"),
            ("{{ ", "not ", "1 }}"),
            ("{{ ", "- ", ""),
            ("{{ ", "1 if 1 else ", "1 }}"),
            ("{% for ", "(", ""),
            ("{% if 1 %}", "{% elif 1 %}{% if 1 %}{% endif %}", "{% endif %}"),
            ("{% set a = 1 %}", "{% set b = [a] %}{% set a = b %}", ""),
            ("{% set a = 1 %}", "{% set a = a, %}", ""),
            ("{% with a = 1", ", a = [a]", " %}{% endwith %}"),
        ] {
            let error = super::super::references(&format!("\n{before}{}{after}", many(link))).unwrap_err();
            assert!(error.starts_with("line 2: more than 5000 operators"), "{link}: {error}");
        }
        for (before, link, after) in [
            ("", "{{ input.a + 1 }}", ""),
            ("{{ [", "input.a | int, ", "] }}"),
            ("", "{% if 1 %}{% elif 1 %}{% endif %}", ""),
            ("", "{% set a = [input.b] %}{% for x in a %}{{ x.y }}{% endfor %}", ""),
        ] {
            assert_eq!(check(&format!("{before}{}{after}", many(link))), Ok(()), "{link}");
        }
        let wraps = format!("{{% for a in [1] recursive %}}{{{{ loop([a]{}) }}}}", "|batch(1)".repeat(200));
        assert!(check(&wraps).is_err());
    }
}
