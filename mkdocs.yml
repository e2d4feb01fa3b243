# The documentation site. `make docs` builds it into site/ and fails on dead links; `make docs-serve` serves it locally.
site_name: cqueue
site_description: A job queue that you start with one command and use over plain HTTP. Three nodes replicate every job with Raft.
docs_dir: docs
site_dir: site
use_directory_urls: false

theme:
  name: material
  font: false # load no fonts from other hosts
  features: [navigation.tabs, navigation.top, content.code.copy, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light}

extra_css: [site.css]
hooks: [deploy/site/links.py, deploy/site/diagrams.py]
plugins: [search]
markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences

validation:
  omitted_files: warn
  links:
    not_found: warn
    anchors: warn
    unrecognized_links: warn

nav:
  - Home: index.md
  - Start:
      - Concepts: concepts.md
      - Installation: installation.md
      - Tutorial: tutorial.md
      - Moving from other queues: moving.md
      - Comparison with other queues: comparison.md
      - Is it ready for production?: production.md
  - Programs:
      - Python tasks: tasks.md
      - Workers: worker.md
      - Jobs of several steps: steps.md
      - Undo a failed job: cleanups.md
      - Live output: output.md
      - Python client: client.md
      - Node.js and TypeScript: javascript.md
      - Web applications: applications.md
      - "Web applications: reference": applications-reference.md
      - Django's tasks: django.md
      - Celery: celery.md
      - Celery reference: celery-reference.md
      - SQS clients: sqs.md
      - SQS in tests: sqs-testing.md
      - Database transactions: transactions.md
      - Push delivery: push.md
      - Tracing: tracing.md
      - Recipes:
          - recipes/README.md
          - recipes/webhooks.md
          - recipes/fan-out.md
          - recipes/payloads.md
          - recipes/fastapi.md
          - recipes/keda.md
          - recipes/bash.md
          - recipes/go.md
  - Jobs:
      - The life of a job: jobs.md
      - Schedules: schedules.md
      - Dependencies: dependencies.md
      - Limits and fairness: limits-and-fairness.md
      - What happens to a job: job-changes.md
  - Operations:
      - Deployment: deployment.md
      - Security: security.md
      - Several teams: teams.md
      - Keep settings in git: settings-in-git.md
      - Operations: operations.md
      - Web page: ui.md
      - Versions and upgrades: versions.md
      - Several clusters: clusters.md
  - Reference:
      - Guarantees: consistency.md
      - HTTP API:
          - protocol.md
          - api/jobs.md
          - api/queues.md
          - api/limits.md
          - api/quotas.md
          - api/schedules.md
          - api/declarations.md
          - api/events.md
          - api/output.md
          - api/statistics.md
          - api/cluster.md
          - api/authentication.md
          - api/sqs.md
      - Errors: errors.md
      - Commands: cli.md
      - Settings: settings.md
      - Metrics: metrics.md
  - Internals:
      - Architecture: architecture.md
      - Design decisions: adr/README.md
      - Links between nodes: links.md
      - Threat model: threat-model.md
      - Performance: performance.md
      - Benchmarks: benchmarks.md
      - Releasing: releasing.md
not_in_nav: |
  adr/0*
