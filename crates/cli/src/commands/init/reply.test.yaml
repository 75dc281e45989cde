# `orchestra test` runs these cases against reply.yaml. No model is called, and no time passes.
cases:
  - name: the draft is sent
    input: {question: "Where is my parcel?"}
    answers: {draft: It arrives tomorrow., send: {sent: true}}
    expect:
      requests: {draft: "Where is my parcel?", send: {text: It arrives tomorrow.}}
      output: {sent: true}

  - name: a person corrects the draft
    profile: production
    input: {question: "Where is my parcel?"}
    answers: {draft: It is lost., send: {sent: true}}
    at:
      2h: {approve: review, edit: We are looking for it.}
    expect:
      requests: {send: {text: We are looking for it.}}
      elapsed: 2h

  - name: nothing is sent if nobody decides within a day
    profile: production
    input: {question: "Where is my parcel?"}
    answers: {draft: It is lost.}
    expect: {error: wait_timeout, not_run: [send], elapsed: 24h}
