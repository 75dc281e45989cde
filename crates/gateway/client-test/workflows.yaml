# The workflows of the tests, as one document each. The conformance suite calls those after `refund` by their names.
name: greet
description: Greets somebody.
expose: mcp
inputs: {name: {type: string}}
steps: [{id: greeting, value: "'Hello, ' + input.name + '!'"}]
---
name: desk
expose: [openai, mcp]
inputs: {question: {type: string}, tone: {type: string, default: calm}}
steps:
  - {id: think, agent: {role: default, prompt: "{{ input.question }}"}}
  - {id: answer, agent: {role: default, prompt: "{{ input.tone }} {{ steps.think.output }}"}}
---
name: hidden
steps: [{id: secret, value: "1"}]
---
name: parked
expose: mcp
steps: [{id: go, wait: {signal: go}}]
---
name: refund
expose: mcp
inputs: {amount: {type: integer}}
steps:
  - {id: claim, value: "{'amount': input.amount}"}
  - {id: checked, wait: {approval: claim}}
---
{name: test_simple_text, expose: mcp, steps: [{id: text, value: "'A text.'"}]}
---
{name: test_logging_tool, expose: mcp, steps: [{id: text, value: "'A text.'"}]}
---
{name: test_error_handling, expose: mcp, steps: [{id: missing, value: input.missing}]}
---
name: test_image_content
expose: mcp
steps: [{id: image, value: "{'content': [{'type': 'image', 'data': 'AAAA', 'mimeType': 'image/png'}]}"}]
---
name: test_audio_content
expose: mcp
steps: [{id: audio, value: "{'content': [{'type': 'audio', 'data': 'AAAA', 'mimeType': 'audio/wav'}]}"}]
---
name: test_embedded_resource
expose: mcp
steps:
  - id: resource
    value: "{'content': [{'type': 'resource', 'resource': {'uri': 'test://a', 'mimeType': 'text/plain', 'text': 'a'}}]}"
---
name: test_multiple_content_types
expose: mcp
steps:
  - id: all
    value: >-
      {'content': [{'type': 'text', 'text': 'a'}, {'type': 'image', 'data': 'AAAA', 'mimeType': 'image/png'},
      {'type': 'resource', 'resource': {'uri': 'test://a', 'mimeType': 'text/plain', 'text': 'a'}}]}
---
name: test_tool_with_progress
expose: mcp
steps:
  - {id: a, wait: {for: 150ms}}
  - {id: b, wait: {for: 150ms}}
  - {id: c, wait: {for: 150ms}}
  - {id: d, wait: {for: 150ms}}
---
name: slow_compute
expose: mcp
steps:
  - {id: long, when: input.seconds >= 60, wait: {for: 60s}}
  - {id: short, wait: {for: 200ms}}
  - {id: label, value: input.label}
---
{name: failing_job, expose: mcp, steps: [{id: pause, wait: {for: 200ms}}, {id: missing, value: input.missing}]}
---
name: multi_input
expose: mcp
steps:
  - {id: a, value: "1"}
  - {id: first, wait: {approval: a}}
  - {id: second, after: [a], wait: {approval: a}}
  - {id: both, after: [first, second], value: "2"}
---
name: test_input_required_result_multi_round
expose: mcp
steps: [{id: a, value: "1"}, {id: step1, wait: {approval: a}}, {id: step2, wait: {approval: a}}]
---
name: test_input_required_result_request_state
expose: mcp
steps: [{id: a, value: "'state-ok'"}, {id: confirm, wait: {approval: a}}]
---
name: confirm_delete
expose: mcp
steps: [{id: a, value: input}, {id: user_name, wait: {approval: a}}]
---
name: test_elicitation
expose: mcp
steps: [{id: a, value: input}, {id: user_name, wait: {approval: a}}]
---
name: test_streaming_elicitation
expose: mcp
steps: [{id: a, value: input}, {id: user_name, wait: {approval: a}}]
---
name: test_input_required_result_elicitation
expose: mcp
steps: [{id: a, value: input}, {id: user_name, wait: {approval: a}}]
---
name: test_input_required_result_tampered_state
expose: mcp
steps: [{id: a, value: input}, {id: user_name, wait: {approval: a}}]
