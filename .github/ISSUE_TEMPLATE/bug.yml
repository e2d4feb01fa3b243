name: Bug
description: cqueue does not do what the manual says
labels: [bug]
body:
  - type: textarea
    id: happened
    attributes:
      label: What happened, and what should have happened
      description: Include the output of `cqueue explain ID` for a job, the request and response (`curl -i`), or the seed of `make simulate`.
    validations:
      required: true
  - type: textarea
    id: repeat
    attributes:
      label: How to see it again
      description: The shortest steps that you know, beginning with `cqueue serve`.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version and system
      description: What `cqueue --version`, `python3 --version` and `uname -sr` print; Docker or Kubernetes if it runs there.
    validations:
      required: true
  - type: textarea
    id: settings
    attributes:
      label: How many nodes, and with which settings
      description: Without secrets and tokens.
  - type: textarea
    id: log
    attributes:
      label: Lines of the log around that time
      description: Include every node, and the worker. Check the lines for secrets first.
      render: text
