# The JSON Schema of workflow files. `tests/it/schema.rs` holds it to the fields and keywords that the parser accepts.
$schema: http://json-schema.org/draft-07/schema#
title: Orchestra workflow
allOf: [{$ref: "#/definitions/workflow"}]
definitions:
  text: &text {type: [string, number, boolean]}
  name: &name {type: string, pattern: "^[A-Za-z_][A-Za-z0-9_-]*$"}
  duration: &duration {type: string, pattern: "^[0-9]+(ms|s|m|h|d)$", description: "Such as 500ms, 30s, 5m, 2h or 7d."}
  expression: &expression {type: [string, number, boolean], description: An expression in CEL.}
  template: &template {type: [string, number, boolean], description: "A template, such as `Hello, {{ input.name }}`."}
  count: &count {type: integer, minimum: 0}
  positive: &positive {type: integer, minimum: 1}
  share: &share {type: number, minimum: 0, maximum: 1}
  if_locked: &if_locked {enum: [wait, refuse, replace, replace_queued]}
  steps: &steps {type: array, minItems: 1, items: {$ref: "#/definitions/step"}}

  workflow:
    type: object
    additionalProperties: false
    required: [name, steps]
    properties:
      name: *name
      description: *text
      inputs: {type: object, additionalProperties: {$ref: "#/definitions/input"}}
      limits: {$ref: "#/definitions/limits"}
      retention: *duration
      retry: {$ref: "#/definitions/retry"}
      durability: &durability {enum: [local, geo]}
      lock: {$ref: "#/definitions/lock"}
      priority: &priority {enum: [highest, high, normal, low, lowest]}
      fairness: {$ref: "#/definitions/fairness"}
      conversation: {$ref: "#/definitions/conversation"}
      expose:
        description: The endpoints that offer the workflow, as a tool or as a model.
        anyOf: [&endpoint {enum: [mcp, openai]}, {type: array, items: *endpoint}]
      profile: {type: string, description: The profile that is in effect.}
      profiles: {type: object, additionalProperties: {$ref: "#/definitions/profile"}}
      steps: *steps
  profile:
    description: Changes to the workflow. Mappings are merged.
    type: [object, "null"]
    additionalProperties: false
    properties:
      inherits: {type: string, description: The profile whose changes are made first.}
      description: *text
      inputs: {type: object}
      limits: {$ref: "#/definitions/limits"}
      retention: *duration
      retry: {$ref: "#/definitions/retry"}
      durability: *durability
      lock: {type: [object, "null"]}
      priority: *priority
      fairness: {type: [object, "null"]}
      steps: {type: object, description: "Changes to steps, by id.", additionalProperties: {type: object}}
  input:
    type: object
    additionalProperties: false
    required: [type]
    properties:
      type: {enum: [string, integer, number, boolean, list, object, any]}
      default: {description: An input without a default is required.}
      description: *text
  limits:
    description: The budget of a session.
    type: object
    additionalProperties: false
    properties:
      steps: *count
      tokens: *count
      cost_usd: {type: number, minimum: 0}
      iterations: *count
      duration: *duration
      size: {type: string, description: "Bounds the stored values, such as 1GiB."}
      on_exceeded: {enum: [stop, pause]}
      decide_within: *duration
  retry:
    type: object
    additionalProperties: false
    properties:
      max_attempts: *positive
      backoff: {enum: [constant, linear, exponential]}
      delay: *duration
      max_delay: *duration
      jitter: *share
  lock:
    description: Sessions with the same key run one at a time, or `limit` at a time.
    type: object
    additionalProperties: false
    required: [key]
    properties: {key: *template, limit: *positive, if_locked: *if_locked, hold: *duration}
  fairness:
    type: object
    additionalProperties: false
    required: [key]
    properties: {key: *template, weight: *positive}
  conversation:
    description: A history that sessions share.
    type: object
    additionalProperties: false
    required: [name]
    properties:
      name: *template
      if_locked: *if_locked
      context_tokens: *positive
      on_overflow: {enum: [trim, fail]}
      retention: *duration
      size: *text

  step:
    description: A step has an id and one action.
    type: object
    additionalProperties: false
    required: [id]
    properties:
      id: {type: string, pattern: "^[A-Za-z_][A-Za-z0-9_]*$"}
      after: {type: array, items: {type: string}, description: "The steps to wait for, instead of the previous one."}
      when: *expression
      retry: {$ref: "#/definitions/retry"}
      timeout: *duration
      recover: {$ref: "#/definitions/recover"}
      agent: {$ref: "#/definitions/agent"}
      task: {$ref: "#/definitions/task"}
      value: *expression
      template: {description: "A template, or a mapping or list of templates."}
      branch: {$ref: "#/definitions/branch"}
      fork: {type: object, additionalProperties: *steps, description: "Lists of steps that run in parallel, by name."}
      map: {$ref: "#/definitions/map"}
      loop: {$ref: "#/definitions/loop"}
      wait: {$ref: "#/definitions/wait"}
      memory: {$ref: "#/definitions/memory"}
      child: {$ref: "#/definitions/child"}
      http: {$ref: "#/definitions/http"}
      mcp: {$ref: "#/definitions/mcp"}
  recover:
    description: Steps that run after the step has failed for good. Their output replaces the step's.
    type: object
    additionalProperties: false
    required: [steps]
    properties: {max_attempts: *positive, steps: *steps}
  agent:
    description: Asks a model.
    type: object
    additionalProperties: false
    required: [role]
    properties:
      role: {type: string, description: "A role. With `request` or `embed`, also provider/model."}
      request: *expression
      embed: *expression
      prompt: *template
      system: *template
      messages: *expression
      files: *expression
      effort: {enum: [none, minimal, low, medium, high, xhigh, max]}
      transcript: {type: boolean}
      conversation: {type: boolean}
      output: {anyOf: [{enum: [text, code, json]}, {$ref: "#/definitions/output"}]}
      max_tokens: *count
      temperature: {type: number, minimum: 0, maximum: 2}
      cache: {anyOf: [{type: boolean}, *duration]}
      tools: {type: array, items: {$ref: "#/definitions/tool"}}
      turns: *positive
      calls: *positive
      parallel: *positive
  output:
    type: object
    additionalProperties: false
    required: [schema]
    properties: {schema: {description: The JSON Schema of the answer.}}
  tool:
    type: object
    additionalProperties: false
    properties:
      name: *name
      description: *text
      arguments: {type: object, description: The JSON Schema of its arguments.}
      task: {$ref: "#/definitions/task"}
      steps: *steps
      child: {$ref: "#/definitions/child"}
      http: {$ref: "#/definitions/http"}
      mcp: {$ref: "#/definitions/mcp_tools"}
      reuse: {type: boolean}
      approve: {type: [string, boolean], description: "`always`, or a condition over `arguments`."}
      approve_by: {$ref: "#/definitions/approvers"}
      retry: {$ref: "#/definitions/retry"}
      timeout: *duration
  task:
    description: Work for the workers of a queue.
    type: object
    additionalProperties: false
    required: [queue]
    properties: {queue: *name, input: *expression, resources: {$ref: "#/definitions/resources"}}
  resources:
    type: object
    additionalProperties: false
    properties: {memory: *text, cpus: *text}
  branch:
    description: Runs the first case whose condition holds.
    type: object
    additionalProperties: false
    required: [cases]
    properties: {cases: {type: array, items: {$ref: "#/definitions/case"}}, otherwise: *steps}
  case:
    type: object
    additionalProperties: false
    required: [when, steps]
    properties: {when: *expression, steps: *steps}
  map:
    description: Runs steps for every item of a list.
    type: object
    additionalProperties: false
    required: [items, steps]
    properties:
      items: *expression
      steps: *steps
      batch: *positive
      parallel: *positive
      on_failure: &on_failure {enum: [fail, continue]}
  loop:
    description: Repeats steps until a condition holds.
    type: object
    additionalProperties: false
    required: [until, steps]
    properties: {until: *expression, steps: *steps, max_iterations: *positive, on_exhausted: *on_failure}
  wait:
    description: Waits for a span of time, a signal or an approval.
    type: object
    additionalProperties: false
    properties:
      for: *duration
      signal: *name
      approval: {type: string, description: The earlier step whose output a person approves.}
      timeout: *duration
      by: {$ref: "#/definitions/approvers"}
  approvers:
    type: object
    additionalProperties: false
    properties: {role: *text, not: {const: starter}, count: *positive}
  memory:
    description: Writes, reads, searches or deletes records that outlive the session.
    type: object
    additionalProperties: false
    required: [namespace]
    properties:
      namespace: *template
      write: *template
      read: *template
      search: *template
      delete: *template
      key: *template
      metadata: *expression
      importance: *share
      reason: {enum: [user_correction, positive_feedback, successful_answer, routine_query]}
      long_term: {type: boolean}
      ttl: {type: string, description: "A duration, or a template that gives one."}
      prefix: *template
      context: *template
      limit: *positive
      min_score: *share
      half_life: *duration
  child:
    description: Runs another workflow.
    type: object
    additionalProperties: false
    required: [workflow]
    properties: {workflow: *name, input: *expression}
  http:
    description: Sends an HTTP request.
    type: object
    additionalProperties: false
    properties:
      get: *template
      head: *template
      post: *template
      put: *template
      patch: *template
      delete: *template
      query: {type: object, additionalProperties: *template}
      headers: {type: object, additionalProperties: *template}
      json: *expression
      text: *template
      secret: *text
      response_headers: {type: array, items: *text}
      accept: {type: array, items: {type: integer, minimum: 300, maximum: 599}}
  mcp:
    description: Calls a tool of an MCP server.
    type: object
    additionalProperties: false
    required: [tool]
    properties: {server: *name, queue: *name, tool: *text, arguments: *expression}
  mcp_tools:
    type: object
    additionalProperties: false
    required: [tools]
    properties: {server: *name, queue: *name, tools: {type: array, minItems: 1, items: *text}}
