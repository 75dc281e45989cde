//! Narrowed variables yield what whole ones do, and do not grow with what a text leaves alone.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::Arc;

use evaluator::{EvalRequest, EvalResponse};
use ids::{RegionId, ScopeId, SessionId, ShardId, Timestamp};
use machine::{
    Admission, Command, Definition, Durability, Effect, Input, MemoryTables, Resolution, ResolveStep,
    SessionLimits, StartSession, Work,
};
use serde_json::{Value, json};
use workflow::evaluate;

use super::{Prepared, Values};

const SOURCE: &str = "
name: w
steps:
  - {id: list, task: {queue: q}}
  - {id: first, map: {items: input.items, steps: [{id: a, value: item}]}}
  - {id: second, map: {items: input.items, parallel: 2, steps: [{id: b, value: item}]}}
";

/// A session at the second item of its second map.
struct Session {
    tables: MemoryTables,
    definition: Arc<Definition>,
    work: Vec<Work>,
}

impl Session {
    fn new(len: usize) -> Self {
        let definition = Arc::new(workflow::compile("w", SOURCE).unwrap());
        let mut new =
            Self { tables: MemoryTables::default(), definition: Arc::clone(&definition), work: Vec::new() };
        let items: Vec<Value> =
            (0..len).map(|n| json!({"n": n, "key": "de", "tags": ["a\"", "ö"]})).collect();
        let by_key: Value = (0..len).map(|n| (format!("k{n}"), n)).collect();
        let input = json!({"items": items, "by_key": by_key, "language": "de", "one": 1.0, "minus": -1, "none": null,
            "names": {"de": "Deutsch\n", "1": "one", "$shape": 2}, "empty": [], "flag": true});
        let output = serde_json::to_string_pretty(&input).unwrap();
        new.apply(Command::PutDefinition(Arc::clone(&definition)));
        new.apply(Command::StartSession(Arc::new(StartSession {
            session: id(),
            tenant: "t".into(),
            workflow: "w".into(),
            version: 0,
            definition: definition.hash,
            input: input.to_string().into(),
            labels: Vec::new(),
            limits: SessionLimits::default(),
            durability: Durability::Local,
            idempotency: None,
            admission: Admission::default(),
        })));
        let listed = || Resolution::Items(items.iter().map(|item| item.to_string().into()).collect());
        new.resolve(Resolution::Completed(output.into()));
        new.resolve(listed());
        items.iter().for_each(|item| new.resolve(Resolution::Completed(item.to_string().into())));
        new.resolve(listed());
        new
    }

    fn apply(&mut self, command: Command) {
        let input = Input { now: Timestamp::from_millis(1_000), command };
        for effect in machine::apply(&mut self.tables, &input).effects {
            if let Effect::Dispatch(work) = effect {
                self.work.push(work);
            }
        }
    }

    fn resolve(&mut self, resolution: Resolution) {
        let Work { session, step, dispatch, .. } = self.work.remove(0);
        let started_at = Timestamp::from_millis(900);
        self.apply(Command::ResolveStep(ResolveStep {
            session,
            step,
            dispatch,
            started_at,
            resolution,
            report: None,
        }));
    }

    fn scope(&self) -> ScopeId {
        ScopeId(self.work.iter().map(|work| work.step.scope.0).max().unwrap())
    }

    /// Checks that a text has the same result both ways, or fails both ways. Returns the size of what it was given,
    /// or `None` if it failed.
    fn compare(&self, text: &str) -> Option<usize> {
        let is_template = text.contains("{{");
        let run = |variables: &[u8]| {
            let variables: Value = serde_json::from_slice(variables).unwrap();
            if is_template {
                evaluate::render(text, &variables).map(Value::from)
            } else {
                evaluate::value(text, &variables)
            }
        };
        let request = if is_template {
            EvalRequest::Render(vec![text.into()])
        } else {
            EvalRequest::ValueJson(text.into())
        };
        let values = Values::new(&self.tables, id(), &self.definition);
        let whole = run(&values.variables(self.scope(), [text]).unwrap()).ok();
        let (narrowed, bytes) = match values.prepare(self.scope(), &request).unwrap() {
            Prepared::Variables(variables) => (run(&variables).ok(), variables.len()),
            Prepared::Answered(EvalResponse::Texts(texts)) if is_template => {
                (Some(json!(texts[0])), texts[0].len())
            }
            Prepared::Answered(EvalResponse::Texts(texts)) => {
                (serde_json::from_str(&texts[0]).ok(), texts[0].len())
            }
            Prepared::Answered(other) => panic!("{other:?}"),
        };
        assert_eq!(narrowed, whole, "{text}");
        whole.map(|_| bytes)
    }
}

fn id() -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), 1)
}

#[test]
fn narrowed_variables_yield_the_same_as_whole_ones() {
    let roots = [
        "input",
        "input.items",
        "input.names",
        "input.language",
        "input.none",
        "input.empty",
        "input.absent",
        "steps.list.output.items",
        "steps.first.output",
        "steps.first",
        "item",
        "last",
    ];
    let members = [
        "",
        ".de",
        ".n",
        "['1']",
        "['$shape']",
        "[0]",
        "[99]",
        "[-1]",
        "[index]",
        "[index].tags[1]",
        "[index + 1]",
        "[item.key]",
        "[item.n].tags",
        "[input.one]",
        "[input.minus]",
        "[input.flag]",
        "[input.absent]",
        "[index - 2]",
        "[(index + 4) % 3].n",
        "[index / 2]",
        "[item.key + '']",
    ];
    let uses = [
        "@",
        "size(@)",
        "[@.size(), size(input.items), input.items[0]]",
        "has(@.n)",
        "@.?n.orValue(7)",
        "[0, 2].map(index, [@, size(@)])",
        "[[5, 6]].map(input, size(@))",
        "@ == 1 || true",
        "['de' in @, item.key + 'x' in @]",
        "index in @",
        "[@[?index].hasValue(), @[?index - 2].hasValue(), @[?index + 9].hasValue()]",
        "{{ 'de' in @ }} {{ index in @ }}",
        "{{ @ }}",
        "{{ @ | length }} {{ input.items[2].n }}",
        "{{ @ | default('d') | tojson }}",
        "{{ 1 if @ else 0 }}",
        "{% for index in [2] %}{{ @ }}{% endfor %}",
        "{% if index %}{% set item = {'n': 0} %}{% endif %}{{ @ }}",
    ];
    let (session, mut results) = (Session::new(3), 0);
    for root in roots {
        for member in members {
            let texts = uses.map(|text| text.replace('@', &format!("{root}{member}")));
            results += texts.iter().filter_map(|text| session.compare(text)).count();
        }
    }
    assert!(results > 500, "only {results} texts had a result");
}

#[test]
fn names_that_a_text_binds_yield_the_same_keys() {
    let session = Session::new(3);
    for text in [
        "[0].map(i, [2].map(i, input.items[i].n) + [input.items[i].n])",
        "input.items.map(row, steps.first.output[row.n].n)",
        "input.names.map(name, steps.list.output.names[name]).size()",
        "[size(input.items[index + 1]), input.items[2].n]",
        "{% set i = 0 %}{% if index %}{% set i = i + 2 %}{% endif %}{{ input.items[i].n }}",
        "{% set i = 0 %}{% with i = 2 %}{{ input.items[i].n }}{% endwith %}{{ input.items[i].n }}",
        "{% set i = 0 %}{% for i, j in [[2, 1]] %}{{ input.items[i].n }}{% endfor %}",
        "{% set k = 'x' %}{% set k %}de{% endset %}{{ input.names[k] | default('none') }}",
        "{% for i in [0] recursive %}{{ input.items[i].n }}{{ loop([2]) if i == 0 else '' }}{% endfor %}",
    ] {
        assert!(session.compare(text).is_some(), "{text} fails");
    }
}

#[test]
fn an_item_is_not_given_what_its_texts_leave_alone() {
    let session = Session::new(1_000);
    for text in [
        "input.language",
        "input.items[index]",
        "size(input.items) - index",
        "input.names[item.key] + steps.list.output.language",
        "has(input.absent) ? input.absent : steps.list.output.items.size()",
        "steps.first.output[index].n + size(steps.first.output)",
        "input.items[size(input.items) - 1 - index].n + input.items[int(index / 2)].n",
        "input.items[index > 0 ? (index + 1) % size(input.items) : 0]",
        "input.by_key['k' + string(item.n * 7)]",
        "'k' + string(index) in input.by_key && input.by_key[?item.key].orValue(0) == 0",
        "[index - 1, index + 1].map(i, input.items[i].n)",
        "item.tags.exists(tag, tag in input.by_key)",
        "{{ input.items[index + 1].n }} {{ input.items[-1].n }} {{ input.items[index // 2].n }}",
        "{% set key = 'K' ~ index %}{{ input.by_key[key | lower] }} {{ key in input.by_key }}",
        "{% for tag in item.tags %}{{ input.by_key[tag] | default(0) }}{% endfor %}",
        "{{ input.language }}: {{ item.n }}",
        "{{ index }} of {{ input.items | length }}: {{ steps.first.output[index].tags | join }}",
    ] {
        let bytes = session.compare(text).unwrap_or_else(|| panic!("{text} fails"));
        assert!(bytes < 1_000, "{text} gets {bytes} bytes");
    }
}

#[test]
fn the_items_of_a_stored_list_are_copied() {
    let session = Session::new(3);
    let values = Values::new(&session.tables, id(), &session.definition);
    let expected: Vec<String> =
        values.input().unwrap()["items"].as_array().unwrap().iter().map(Value::to_string).collect();
    for text in ["input.items", "steps.list.output.items", "steps.first.output"] {
        let prepared = values.prepare(ScopeId(0), &EvalRequest::ListJson(text.into())).unwrap();
        assert!(
            matches!(&prepared, Prepared::Answered(EvalResponse::Texts(items)) if *items == expected),
            "{prepared:?}"
        );
    }
}
