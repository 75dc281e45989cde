//! `init`, `test`, `workflows diff` and `delete`, profiles, and the short forms of commands.

use std::fs;

use serde_json::{Value, json};

use crate::{
    command_line::{run, text},
    fixture::Fixture,
    imports::offline,
};

#[test]
fn a_new_project_passes_its_tests_and_wrong_ones_say_why() {
    let temp = tempfile::tempdir().unwrap();
    assert_eq!(offline(temp.path(), "init").0, 0);
    assert!(offline(temp.path(), "init").1.contains("reply.yaml exists, so nothing was written"));
    let (code, printed) = offline(temp.path(), "test --min-coverage 100");
    assert!(code == 0 && printed.contains("within a day (24h)") && printed.contains("3 passed"), "{printed}");

    let cases = "workflow: reply.yaml\ncases:
      - {name: a <wrong> output, input: {question: q}, answers: {'*': x}, expect: {output: z}}
      - {name: b, input: {question: q}, answers: {draft: x}}
      - {name: c, input: {question: q}, answers: {darft: x}}
      - {name: d, input: {question: q}, answers: {'*': x}, at: {1h: {approve: review}}}
      - name: retries take their time, and a late answer is none
        input: {question: q}
        answers: {support: [{error: unavailable}, {text: x, delay: 1h}, x], outbox: 1}
        expect: {elapsed: 1803s}
      - {name: limits hold, input: {question: q}, answers: {'*': {text: x, tokens: 30000}}, expect: {error: limit_tokens}}";
    fs::write(temp.path().join("more.yaml"), cases).unwrap();
    let (code, printed) = offline(temp.path(), "test more.yaml --junit report.xml");
    for expected in [
        "output: expected \"z\"; found \"x\"",
        "no answer for step `send`",
        "`darft` (did you mean `draft`?)",
        "the session has ended before",
        "2 passed, 4 failed",
    ] {
        assert!(code == 3 && printed.contains(expected), "{expected}: {printed}");
    }
    let report = fs::read_to_string(temp.path().join("report.xml")).unwrap();
    assert!(
        report.contains("tests=\"6\" failures=\"4\"") && report.contains("a &#60;wrong&#62; output"),
        "{report}"
    );

    fs::write(temp.path().join("more.yaml"), cases.replace("expect: {output", "expect: {outptu")).unwrap();
    assert!(
        offline(temp.path(), "test more.yaml")
            .1
            .contains("more.yaml:3:84: cases[0].expect: unknown field `outptu`")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workflow_is_compared_run_with_a_profile_and_deleted() {
    let node = Fixture::start("").await;
    let source = "name: sums
inputs: {numbers: {type: list, default: [1, 2, 3]}}
profiles: {pairs: {steps: {each: {map: {batch: 2}}}}}
steps:
  - {id: keep, memory: {namespace: sums, key: k, write: x, ttl: '{{ input.numbers | length }}h'}}
  - id: each
    map:
      items: input.numbers
      batch: 10
      steps: [{id: sum, template: {sum: '{{ item | sum }}', year: '{{ session.now[:2] }}'}}]
";
    fs::write(node.directory().join("sums.yaml"), format!("\u{feff}{source}")).unwrap();
    let command = |line: &str| {
        let output = run(&node, &line.split(' ').collect::<Vec<_>>());
        (output.status.code().unwrap(), text(&output))
    };
    let output = |line: &str| {
        let printed = command(&format!("{line} --output json")).1;
        serde_json::from_str::<Value>(&printed).unwrap_or_else(|_| panic!("{printed}"))
    };
    assert_eq!(command("workflows diff sums.yaml").0, 4, "it is new");
    let session = output("run sums.yaml");
    assert_eq!(session["output"], json!([{"sum": "6", "year": "20"}]));
    assert!(node.get("/v1/memory/sums/record?key=k").await.1["expires_at"].is_string());
    let in_pairs = output("start --workflow sums --profile pairs --wait")["output"].take();
    assert_eq!((&in_pairs[0]["sum"], &in_pairs[1]["sum"]), (&json!("3"), &json!("3")));
    assert_eq!(command("workflows diff sums.yaml"), (0, String::new()));
    fs::write(node.directory().join("sums.yaml"), source.replace("batch: 10", "batch: 5")).unwrap();
    assert_eq!(command("workflows diff sums.yaml"), (4, "steps.each.map.batch\n  - 10\n  + 5\n".to_owned()));

    let waiting = command("start --workflow sums --delay 1h").1;
    assert_eq!(command("workflows delete sums").0, 0);
    for line in ["workflows delete sums", "workflows delete code", "start --workflow sums --input {}"] {
        assert!(command(line).1.contains("workflow is named"), "{line}");
    }
    assert!(!command("list workflows").1.contains("sums") && command("list").1.contains(waiting.trim()));
    assert_eq!(command(&format!("stop {}", waiting.trim())).0, 0);
    assert_eq!(output(&format!("status {}", waiting.trim()))["status"], "canceled");
}
