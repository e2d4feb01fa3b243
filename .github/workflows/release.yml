# A tag v1.2.3 makes a release: the packages on PyPI, the image beside the repository, the notes on GitHub. Nobody's
# password is involved: PyPI and the registry trust this workflow by its name (docs/contributing/releasing.md).
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions: {}

env:
  PYTHON: python # the one of `setup-python`; make would prefer python3.14

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: false

jobs:
  ci:
    permissions:
      contents: read
    uses: ./.github/workflows/ci.yml # zizmor: ignore[self-repository] understood by every server and linter

  figures:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: make check-figures

  build: # with pinned tools only; `ci` tests the installation, which takes unpinned libraries
    runs-on: ubuntu-24.04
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
      - run: make package TAG="$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: client
          path: dist/cqueue_client-*
          if-no-files-found: error
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: server
          path: dist/cqueue_server-*
          if-no-files-found: error

  package: # may publish, so it installs nothing and runs no code of the repository
    needs: [ci, figures, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      max-parallel: 1
      matrix:
        part: [client, server]
    environment: pypi-${{ matrix.part }} # PyPI allows one pending publisher for each workflow and environment
    permissions:
      id-token: write # PyPI and the attestation know this workflow by it
      attestations: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: ${{ matrix.part }}
          path: dist/
      - uses: actions/attest-build-provenance@a2bbfa25375fe432b6a289bc6b6cd05ecd0c4c32 # v4.1.0
        with:
          subject-path: dist/*
      - uses: pypa/gh-action-pypi-publish@cef221092ed1bacb1cc03d23a2d87d1d172e277b # v1.14.0
        with: # A second attempt uploads only the missing files. A tag that was moved starts a first attempt, and fails.
          skip-existing: ${{ github.run_attempt > 1 }}

  image:
    needs: [package]
    runs-on: ubuntu-24.04
    timeout-minutes: 60 # the build for arm64 is emulated
    environment: ghcr
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: make login IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" REGISTRY_USER="$GITHUB_ACTOR" <<<"$TOKEN"
        env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
      - run: >-
          make push-image TAG="$GITHUB_REF_NAME" IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
          SOURCE="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"

  notes:
    needs: [package, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write # the release is made with it
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version-file: .python-version
      - run: make github-release TAG="$GITHUB_REF_NAME" SOURCE="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
        env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
