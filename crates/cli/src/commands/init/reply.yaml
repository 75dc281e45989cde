# yaml-language-server: $schema=workflow.schema.json
name: reply
description: A model drafts a reply, a person may check it, and a worker sends it.
inputs:
  question: {type: string}
  review: {type: boolean, default: false}
limits: {tokens: 20000}

# `--profile production` makes these changes.
profiles:
  production:
    inputs: {review: {default: true}}

steps:
  - id: draft
    agent:
      role: support
      prompt: "Write a short reply to this question: {{ input.question }}"
  - id: review
    when: input.review
    wait: {approval: draft, timeout: 24h}
  - id: send
    task:
      queue: outbox
      input: "{'text': input.review ? steps.review.output : steps.draft.output}"
