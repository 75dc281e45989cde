//! The workflows of the load.

use super::load::Target;

const REGISTER: &str = "\
name: chaos-register
steps:
  - id: values
    loop:
      until: 'false'
      max_iterations: 10000
      steps:
        - {id: next, wait: {signal: append}}
";
/// Steps that need a vendor and an external worker.
const SESSION: &str = "\
name: chaos-work
retry: {max_attempts: 20, backoff: constant, delay: 50ms}
steps:
  - {id: first, agent: {role: architect, prompt: 'first of {{ input.n }}'}}
  - id: items
    map:
      items: '[1, 2]'
      steps:
        - {id: work, agent: {role: executor, prompt: 'item {{ item }} of {{ input.n }}'}}
  - {id: outside, timeout: 1200ms, task: {queue: q, input: input.n}}
  - {id: last, agent: {role: auditor, prompt: 'last of {{ input.n }}: {{ steps.first.output }}'}}
";

/// Further steps: the same question with the cache and without it.
const CACHED_STEPS: &str = "
  - {id: cached, agent: {role: executor, prompt: 'about topic {{ input.topic }}', cache: true}}
  - {id: uncached, agent: {role: executor, prompt: 'about topic {{ input.topic }}', cache: false}}
";

/// Steps that need nothing outside the cluster.
const SESSION_ALONE: &str = "\
name: chaos-work
steps:
  - {id: first, value: input.n}
  - id: items
    map:
      items: '[1, 2, 3]'
      steps:
        - {id: work, value: item}
  - {id: last, value: steps.first.output}
";

/// A further step, for the workers of all regions.
const TASK_STEP: &str = "  - {id: outside, task: {queue: q, input: input.n}}\n";

/// The workflow of the registers, and that of the sessions.
pub(super) fn sources(target: &Target) -> [String; 2] {
    let session = if target.grpc.is_empty() { SESSION_ALONE } else { SESSION };
    let cached = if target.with_redis { CACHED_STEPS } else { "" };
    let (durability, task) = if target.is_geo { ("durability: geo\n", TASK_STEP) } else { ("", "") };
    [format!("{durability}{REGISTER}"), format!("{durability}{session}{cached}{task}")]
}
