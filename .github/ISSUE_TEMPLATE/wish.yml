name: Wish
description: Something that cqueue should do and does not
labels: [wish]
body:
  - type: textarea
    id: problem
    attributes:
      label: What you want to get done
      description: Rather than how cqueue should do it.
    validations:
      required: true
  - type: textarea
    id: today
    attributes:
      label: How you do it today
  - type: textarea
    id: contract
    attributes:
      label: What a client would see
      description: The request and its response, if you have an idea of it.
