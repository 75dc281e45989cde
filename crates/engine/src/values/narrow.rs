//! Gives a step only the parts of its variables that its texts name, so that its cost does not depend on the rest.

mod lookup;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use evaluator::{EvalRequest, EvalResponse};
use ids::ScopeId;
use machine::{OutputRef, Read, limits};
use offload::offload;
use quick_cache::{Weighter, sync::Cache};
use serde_json::{Value, json};
use workflow::{
    evaluate, plain,
    selection::{Path, SHAPE, Shape},
};

use self::lookup::Lookup;
use super::{Error, JsonWriter, NESTED_UNCACHED_BYTES_MAX, Part, Values, indexed::unquoted};

/// Approximate memory for the paths of texts, in bytes.
const PATHS_BYTES: u64 = 32 << 20;
/// Number of texts for which the cache of paths is laid out.
const TEXTS_EXPECTED: usize = 32;

/// What a text reads; `None` for all variables.
type Paths = Option<Arc<[Path]>>;

/// By whether the text is a template, and the text.
static PATHS: LazyLock<Cache<(bool, String), Paths, Size>> =
    LazyLock::new(|| Cache::with_weighter(TEXTS_EXPECTED, headroom::scaled(PATHS_BYTES), Size));

#[derive(Clone)]
struct Size;

impl Weighter<(bool, String), Paths> for Size {
    fn weight(&self, (_, text): &(bool, String), _: &Paths) -> u64 {
        1_024 + 16 * text.len() as u64
    }
}

/// The paths of a text. A child process has survived parsing it when its workflow was compiled.
fn paths(is_template: bool, text: &str) -> Paths {
    let key = (is_template, text.to_owned());
    PATHS.get(&key).unwrap_or_else(|| {
        let parse = if is_template { evaluate::template_paths } else { evaluate::expression_paths };
        let paths: Paths = offload::blocking(|| parse(text)).map(Arc::from);
        PATHS.insert(key, paths.clone());
        paths
    })
}

/// The templates or expressions of a request.
pub(crate) fn texts(request: &EvalRequest) -> Vec<&str> {
    match request {
        EvalRequest::Render(templates) => templates.iter().map(|template| template.source.as_str()).collect(),
        EvalRequest::Choose(texts) => texts.iter().map(String::as_str).collect(),
        EvalRequest::Value(text)
        | EvalRequest::List(text)
        | EvalRequest::ValueJson(text)
        | EvalRequest::ListJson(text) => {
            vec![text.as_str()]
        }
        EvalRequest::Schema(_) | EvalRequest::Compile(_) => Vec::new(),
    }
}

/// How far reading brings a request.
#[derive(Debug)]
pub(crate) enum Prepared {
    /// Its texts are plain, so the result is a copy.
    Answered(EvalResponse),
    /// It is to be evaluated with these variables, which may be narrowed.
    Variables(Vec<u8>),
}

/// A member of a list or object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Member {
    Name(String),
    Position(usize),
}

/// What texts read of a value.
#[derive(Debug, Default)]
struct Wanted {
    is_whole: bool,
    members: BTreeMap<Member, Wanted>,
}

impl Part<'_> {
    /// Whether an opened value is a list, and the number of its members. `None` unless it is a list or an object.
    fn size(&self) -> Option<(bool, usize)> {
        match self {
            Self::Inside(indexed, at) => {
                indexed.members(*at).map(|members| (members.is_list, members.starts.len()))
            }
            Self::Items { count, .. } => Some((true, *count as usize)),
            Self::Fields(fields) => Some((false, fields.len())),
            Self::Stored(_) | Self::Output(_) => None,
        }
    }

    /// A member of an opened value.
    fn member(&self, member: &Member) -> Option<Self> {
        match (self, member) {
            (Self::Inside(indexed, at), _) => {
                let members = indexed.members(*at)?;
                let at = match (member, members.is_list) {
                    (Member::Position(position), true) => *members.starts.get(*position)? as usize,
                    (Member::Name(name), false) => indexed.field(&members, name)?,
                    _ => return None,
                };
                Some(Self::Inside(Arc::clone(indexed), at))
            }
            (Self::Items { first, count }, Member::Position(position)) => {
                let index = u32::try_from(*position).ok().filter(|index| index < count)?;
                Some(Self::Output(OutputRef::Scope(ScopeId(first.0 + index))))
            }
            (Self::Fields(fields), Member::Name(name)) => {
                fields.iter().find(|(field, _)| *field == name.as_str()).map(|(_, part)| part.clone())
            }
            _ => None,
        }
    }
}

impl<'a, R: Read> Values<'a, R> {
    /// Reads what a request needs in `scope`.
    pub(crate) fn prepare(&self, scope: ScopeId, request: &EvalRequest) -> Result<Prepared, Error> {
        if scope == ScopeId(0) {
            return self.narrow(scope, request);
        }
        Self { uncached_bytes_max: NESTED_UNCACHED_BYTES_MAX, ..*self }.narrow(scope, request)
    }

    fn narrow(&self, scope: ScopeId, request: &EvalRequest) -> Result<Prepared, Error> {
        let texts = texts(request);
        let root = self.named(scope, &texts)?;
        let copied = match request {
            EvalRequest::Render(_) => {
                texts.iter().map(|template| self.copy_template(&root, template)).collect()
            }
            EvalRequest::ValueJson(text) => match self.at_plain_path(&root, text)? {
                Some(part) => Some(vec![self.copy(&part)?]),
                None => None,
            },
            EvalRequest::ListJson(text) => self.copy_items(&root, text)?,
            _ => None,
        };
        if let Some(texts) = copied {
            return Ok(Prepared::Answered(EvalResponse::Texts(texts)));
        }
        let (mut wanted, lookup) = (Wanted::default(), Lookup::new(self, &root));
        for text in texts {
            match paths(matches!(request, EvalRequest::Render(_)), text) {
                Some(paths) => paths.iter().for_each(|path| lookup.want(path, 0, &mut wanted)),
                None => wanted.is_whole = true,
            }
        }
        let mut json = self.writer();
        if let Some(shape) = self.write_narrowed(root, &wanted, &mut json)? {
            // The shape is the last field of the object that has just been closed.
            json.text.pop();
            json.separate(json.text.len() == 1)?;
            json.name(SHAPE)?;
            json.value(&json!(shape))?;
            json.push(b"}")?;
        }
        Ok(Prepared::Variables(json.text))
    }

    fn at_plain_path(&self, root: &Part<'a>, text: &str) -> Result<Option<Part<'a>>, Error> {
        let Some(names) = plain::path(text) else { return Ok(None) };
        let mut part = root.clone();
        for name in names {
            let Some(inner) = self.open(part)?.member(&Member::Name(name.to_owned())) else {
                return Ok(None);
            };
            part = inner;
        }
        Ok(Some(part))
    }

    /// Makes the members of a value available.
    fn open(&self, part: Part<'a>) -> Result<Part<'a>, Error> {
        match part {
            Part::Output(output) => self.open(self.resolve(output)?),
            Part::Stored(stored) => {
                let indexed = self.indexed(&stored)?;
                let start = indexed.start();
                Ok(Part::Inside(indexed, start))
            }
            opened => Ok(opened),
        }
    }

    /// Writes what is wanted of a value. Returns its shape, unless that is all of it.
    fn write_narrowed(
        &self,
        part: Part<'a>,
        wanted: &Wanted,
        json: &mut JsonWriter<'_>,
    ) -> Result<Option<Shape>, Error> {
        if wanted.is_whole {
            return self.write_part(&part, json).map(|()| None);
        }
        let part = self.open(part)?;
        // What a name means for a list, or a position for an object, is for the library to say.
        let fits = |is_list: bool| {
            wanted.members.keys().all(|member| matches!(member, Member::Position(_)) == is_list)
        };
        let Some((is_list, len)) = part.size().filter(|(is_list, _)| fits(*is_list)) else {
            return self.write_part(&part, json).map(|()| None);
        };
        let (mut shape, mut is_first) = (Shape { is_list, len, narrowed: BTreeMap::new() }, true);
        json.push(b"{")?;
        for (member, wanted) in &wanted.members {
            let Some(inner) = part.member(member) else { continue };
            let name = match member {
                Member::Name(name) => name.clone(),
                Member::Position(position) => position.to_string(),
            };
            json.separate(std::mem::take(&mut is_first))?;
            json.name(&name)?;
            if let Some(inner) = self.write_narrowed(inner, wanted, json)? {
                shape.narrowed.insert(name, inner);
            }
        }
        json.push(b"}")?;
        Ok(Some(shape))
    }

    /// The JSON text of a value. A small one is spelt as an evaluation would spell it.
    fn copy(&self, part: &Part<'a>) -> Result<String, Error> {
        let mut json = self.writer();
        self.write_part(part, &mut json)?;
        if json.text.len() <= limits::VALUE_BYTES_MAX
            && let Ok(value) = serde_json::from_slice::<Value>(&json.text)
        {
            return Ok(value.to_string());
        }
        json.into_string()
    }

    /// The JSON text of each element, if the expression is the path of a list.
    fn copy_items(&self, root: &Part<'a>, text: &str) -> Result<Option<Vec<String>>, Error> {
        let Some(list) = self.at_plain_path(root, text)? else { return Ok(None) };
        let list = self.open(list)?;
        let Some((true, len)) = list.size() else { return Ok(None) };
        if len > limits::MAP_ITEMS_MAX {
            return Err(Error::TooManyItems(len));
        }
        offload::blocking(|| {
            let (mut items, mut bytes) = (Vec::with_capacity(len), 0);
            for item in (0..len).filter_map(|position| list.member(&Member::Position(position))) {
                let item = self.copy(&item)?;
                bytes += item.len();
                super::check_len(bytes, self.bytes_max)?;
                items.push(item);
            }
            Ok(Some(items))
        })
    }

    /// Renders a plain template. Whatever prevents that is reported when the variables are written.
    fn copy_template(&self, root: &Part<'a>, template: &str) -> Option<String> {
        plain::render_with(template, |text, rendered| {
            let part = self.at_plain_path(root, text).ok()??;
            let Part::Inside(indexed, at) = self.open(part).ok()? else { return None };
            let json = indexed.slice(at).filter(|json| rendered.len() + json.len() <= self.bytes_max)?;
            offload(json.len(), || {
                match unquoted(json) {
                    Some(text) => {
                        // Room for the rest of the template, or that would double the allocation.
                        rendered.reserve(text.len() + template.len());
                        rendered.push_str(std::str::from_utf8(&text).ok()?);
                    }
                    None => {
                        let number = serde_json::from_slice::<serde_json::Number>(json).ok()?;
                        rendered.push_str(&number.as_i64()?.to_string());
                    }
                }
                Some(())
            })
        })
    }
}
