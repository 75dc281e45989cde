# The main job: an architect plans which files to write, executors write them in parallel, an auditor reviews each one,
# and recovery repairs those that the auditor rejected. A file that three repairs did not save is reverted.
name: code
description: Plan, write, audit and repair the files of a coding task.
inputs:
  task: {type: string, description: The coding task.}
  files: {type: list, default: [], description: "The existing files of the project, each as {path, content}."}
  approve: {type: boolean, default: false, description: Whether a person must approve the plan before it is executed.}
limits:
  steps: 5000
  duration: 60m
retry:
  max_attempts: 4
  backoff: exponential
  delay: 500ms
  max_delay: 20s
  jitter: 0.2
steps:
  - id: plan
    agent:
      role: architect
      system: You are the architect of a software project. You decide which files a task needs, and answer in JSON only.
      prompt: |
        Task: {{ input.task }}

        The project has these files:
        {% for file in input.files %}
        === {{ file.path }}
        {{ file.content }}
        {% else %}
        (none)
        {% endfor %}

        Answer with a JSON object {"files": [{"path": "...", "purpose": "..."}]}: every file that must be written or
        changed for the task, with a path relative to the project. At most 100 files.
      output:
        schema:
          type: object
          required: [files]
          properties:
            files:
              type: array
              minItems: 1
              maxItems: 100
              items:
                type: object
                required: [path, purpose]
                properties:
                  path: {type: string, minLength: 1, maxLength: 400}
                  purpose: {type: string}
    timeout: 180s

  - id: approve
    when: input.approve
    wait:
      approval: plan

  - id: files
    map:
      items: "input.approve ? steps.approve.output.files : steps.plan.output.files"
      parallel: 4
      on_failure: continue
      steps:
        - id: write
          agent:
            role: executor
            system: You write one file of a software project. Answer with the whole content of the file and nothing else.
            prompt: |
              Task: {{ input.task }}
              File: {{ item.path }}
              Purpose: {{ item.purpose }}
              {% for file in input.files %}{% if file.path == item.path %}
              The file as it is:
              {{ file.content }}
              {% endif %}{% endfor %}
            output: code
          timeout: 180s
          recover:
            max_attempts: 3
            steps:
              - id: rewrite
                agent:
                  role: recovery
                  system: You write one file of a software project after others failed to. Answer with its whole content only.
                  prompt: |
                    Task: {{ input.task }}
                    File: {{ item.path }}
                    Purpose: {{ item.purpose }}
                  output: code
                timeout: 10m

        - id: audit
          agent:
            role: auditor
            system: You audit one file of a software project, and answer in JSON only.
            prompt: |
              Task: {{ input.task }}
              File: {{ item.path }}
              Purpose: {{ item.purpose }}
              Content:
              {{ steps.write.output }}

              Answer with a JSON object {"approved": true or false, "issues": ["..."]}.
            output: &verdict
              schema:
                type: object
                required: [approved]
                properties:
                  approved: {type: boolean}
                  issues: {type: array, items: {type: string}}

        - id: repair
          when: "!steps.audit.output.approved"
          loop:
            until: steps.state.output.approved
            max_iterations: 3
            on_exhausted: continue
            repairs: true
            steps:
              - id: fix
                agent:
                  role: recovery
                  system: You repair one file of a software project. Answer with its whole content and nothing else.
                  prompt: |
                    Task: {{ input.task }}
                    File: {{ item.path }}
                    The auditor refused it: {{ (last or steps.audit.output).issues | default([]) | join("; ") }}
                    The file as it is:
                    {{ last.content if last else steps.write.output }}
                  output: code
                timeout: 10m
              - id: check
                agent:
                  role: auditor
                  system: You audit one file of a software project, and answer in JSON only.
                  prompt: |
                    Task: {{ input.task }}
                    File: {{ item.path }}
                    Purpose: {{ item.purpose }}
                    Content:
                    {{ steps.fix.output }}

                    Answer with a JSON object {"approved": true or false, "issues": ["..."]}.
                  output: *verdict
                timeout: 10m
              - id: state
                value: >-
                  {"content": steps.fix.output, "approved": steps.check.output.approved,
                  "issues": has(steps.check.output.issues) ? steps.check.output.issues : []}

        # A reverted file has the content that it had before, or none if it was not among the input's files.
        - id: result
          value: >-
            steps.audit.output.approved || steps.repair.output.approved
            ? {"path": item.path,
            "content": steps.audit.output.approved ? steps.write.output : steps.repair.output.content,
            "approved": true,
            "repaired": !steps.audit.output.approved}
            : {"path": item.path,
            "content": (input.files.filter(file, file.path == item.path).map(file, file.content) + [null])[0],
            "approved": false,
            "repaired": false,
            "reverted": true,
            "rejected": steps.repair.output.content}
