//! `http` and `mcp` steps and tools, and the resources of tasks.

use workflow::{ListSource, Spec, Task, Uses};

const SOURCE: &str = "\
name: desk
steps:
  - {id: first, http: {get: 'https://h.example/{{ input }}', headers: {accept: text/csv}, secret: key}}
  - {id: second, mcp: {server: wiki, tool: find, arguments: \"{'q': steps.first.output.body}\"}, timeout: 5s}
  - {id: third, task: {queue: q, resources: {memory: 1GiB, cpus: 0.5}}}
  - id: desk
    after: [first]
    agent:
      role: r
      prompt: '{{ steps.first.output.status }}'
      tools:
        - {name: pay, description: d, approve: arguments.n > 1, http: {post: 'https://h.example/{{ arguments.n }}'}}
        - {name: fs, mcp: {queue: files, tools: [read, dir.list]}, approve: always}
";

#[test]
fn calls_compile_to_steps_that_wait_for_feature_level_4() {
    let definition = workflow::compile("w", SOURCE).unwrap();
    assert_eq!((definition.level_min, workflow::warnings("w", SOURCE)), (4, Vec::new()));
    let [first, second, _, list, agent] = &definition.nodes[..5] else { panic!("five steps") };
    assert_eq!((first.timeout_ms, second.timeout_ms), (60_000, 5_000));
    assert_eq!((list.name.as_str(), &list.after[..], &agent.after[..]), ("desk_tools_1", &[0][..], &[3][..]));
    let Task::Agent(agent) = Spec::parse(&agent.spec).unwrap().task else { panic!("an agent") };
    let listing = agent.tools[2].listing.clone().unwrap();
    assert_eq!((agent.tools[2].name.as_str(), listing.tool.as_str()), ("fs_dir_list", "dir.list"));
    assert_eq!(listing.source, ListSource::Step("desk_tools_1".into()));

    let errors = Uses::find(SOURCE).check("w", |used| Err(format!("{used:?}"))).unwrap_err();
    assert_eq!(errors.iter().map(|error| error.line).collect::<Vec<_>>(), [3, 3, 4, 5, 12, 13], "{errors}");
}

#[test]
fn recover_and_timeout_of_an_agent_cover_the_task_that_lists_its_tools() {
    let fields = "after: [first]\n    timeout: 9s\n    recover: {steps: [{id: why, value: error}]}";
    let definition = workflow::compile("w", &SOURCE.replace("after: [first]", fields)).unwrap();
    let outer = &definition.nodes[3];
    assert_eq!((outer.name.as_str(), &outer.after[..], outer.recover.is_some()), ("desk", &[0][..], true));
    let [list, agent] = &definition.nodes[4..6] else { panic!("two steps inside") };
    assert_eq!((list.name.as_str(), agent.name.as_str()), ("desk_tools_1", "desk"));
    assert_ne!(list.block, outer.block);
    assert_eq!((list.block, list.timeout_ms, agent.timeout_ms), (agent.block, 9_000, 9_000));
    assert!(agent.recover.is_none());
}

#[test]
fn mistakes_in_calls_are_reported() {
    for (from, to, expected) in [
        ("h.example/{{ input }}", "{{ input }}", "a URL must have a fixed host"),
        ("{{ input }}", "{{ steps.third.output }}", "may not have run yet"),
        ("get:", "gett:", "did you mean `get`"),
        ("accept: text/csv", "Host: h", "the header `host` cannot be set"),
        ("secret: key", "json: input", "json requires post"),
        ("server: wiki", "server: wiki, queue: q", "either `server` or `queue`"),
        ("[read, dir.list]", "[]", "at least one tool"),
        ("dir.list", "\"it's\"", "the name of an MCP tool"),
        ("approve: always", "approve: always, reuse: true", "reuse cannot be combined"),
        ("1GiB", "1024", "expected memory such as"),
    ] {
        let errors = workflow::compile("w", &SOURCE.replace(from, to)).unwrap_err().to_string();
        assert!(errors.contains(expected), "{to}: {errors}");
    }
}

#[test]
fn tools_of_all_kinds_go_together_and_each_has_one() {
    let compile = |tools: &str| {
        let source = format!("name: w\nsteps: [{{id: a, agent: {{role: r, prompt: p, tools: [{tools}]}}}}]");
        workflow::compile("w", &source).map_err(|errors| errors.to_string())
    };
    let (child, http, mcp) =
        ("child: {workflow: x}", "http: {get: 'https://h.example'}", "mcp: {server: s, tools: [u]}");
    compile(&format!(
        "{{name: c, {child}}}, {{name: h, description: d, {http}, reuse: true}}, {{{mcp}, approve: always}}"
    ))
    .unwrap();
    for (fields, expected) in [
        ("reuse: false".to_owned(), "or else `child`, `http` or `mcp`"),
        (format!("{child}, {mcp}"), "found `child` and `mcp`"),
        (format!("{http}, task: {{queue: q}}"), "found `task` and `http`"),
        (format!("{child}, reuse: true"), "reuse requires `task`, `http` or `mcp`"),
    ] {
        let error = compile(&format!("{{name: t, description: d, {fields}}}")).unwrap_err();
        assert!(error.contains(expected) && !error.contains("unknown field"), "{fields}: {error}");
    }
}
