# What every change has to pass. Each step is a target of the Makefile, which runs on any machine, too. Only Windows,
# which has no make, spells out its commands.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions: {}

env:
  PYTHON: python # the one of `setup-python`; make would prefer python3.14

concurrency:
  group: ci-${{ github.ref }} # release.yml calls this file, and `github.workflow` is then its name
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: test on Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the version before this one is run beside it
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
          package-manager-cache: false
      - run: make tools
      - run: make test-all
      - run: make test-package

  tier:
    name: ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    permissions:
      contents: read
    strategy:
      fail-fast: false
      matrix:
        target: [realtime, long, lowest, newest, probe, browser, javascript, sqs, celery, frameworks, agents, relay, docker, docs, audit, lint-javascript]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          fetch-depth: 0 # the version before this one is run beside it
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: "26"
          package-manager-cache: false
      - run: make tools
      - run: make ${{ matrix.target }}

  root: # the tests that cut links or mount volumes; all other jobs run their tests as an ordinary user
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make tools
      - run: make root CI=true # sudo drops the environment
        shell: sudo --preserve-env=PATH bash -e {0}

  macos:
    runs-on: macos-15
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make systems

  windows:
    runs-on: windows-2025
    timeout-minutes: 20
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - name: install the client
        run: python -m pip install ./packages/client pytest pytest-timeout
      - name: install Linux in WSL
        run: wsl --install --distribution Ubuntu-26.04 --no-launch
      - name: install a node in WSL
        run: wsl --user root -- sh -c "apt-get update && apt-get install -y python3-venv && python3 -m venv /opt/cqueue && /opt/cqueue/bin/pip install ."
      - name: run the README's program and the tests against that node
        env:
          TEST_NODE: localhost:3000
        run: |
          Start-Process wsl -ArgumentList "--user root -- /opt/cqueue/bin/cqueue serve"
          curl.exe --fail --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:3000/readyz
          python -m pytest --confcutdir tests/system tests/system
