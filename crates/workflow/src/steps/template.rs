//! Template: renders a text, or every text in a mapping or a list.

use machine::NodeKind;
use serde_json::Value;

use crate::{
    compile::{Compiler, scope::Scope},
    spec, template,
    tree::{Kind, Read, Reader, Text, Tree},
};

#[derive(Debug)]
pub(crate) struct Template {
    value: Value,
    texts: Vec<Text>,
}

impl Read for Template {
    fn read(tree: &Tree, reader: Reader<'_>) -> Option<Self> {
        let (mut texts, mut open) = (Vec::new(), vec![tree]);
        while let Some(tree) = open.pop() {
            match &tree.kind {
                Kind::Text(text) => texts.push(Text { value: text.clone(), at: tree.at }),
                Kind::List(items) => open.extend(items),
                Kind::Map(entries) => open.extend(entries.iter().map(|(_, value)| value)),
                Kind::Null | Kind::Plain(..) => {}
            }
        }
        Some(Self { value: Value::read(tree, reader)?, texts })
    }
}

impl Template {
    pub(super) fn compile(&self, compiler: &mut Compiler<'_>, scope: &Scope<'_>) -> (NodeKind, spec::Task) {
        compiler.requires_level(4);
        for text in &self.texts {
            compiler.references(text, "template", template::references(&text.value), scope);
        }
        (NodeKind::Work, spec::Task::Template(self.value.clone()))
    }
}
