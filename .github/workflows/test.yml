name: Tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  workflow_call: # by release.yml

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  smoke:
    name: ${{ matrix.os }}, Python ${{ matrix.python }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15, windows-2025]
        python: ["3.15"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install . -r tests/platforms/smoke/requirements.txt -c tests/constraints.txt
      # Not `python -m pytest`, which would import the checkout instead of the installed package.
      - run: pytest tests/platforms/smoke

  alpine:
    name: Alpine without a compiler
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      # confluent-kafka has no wheel for musl, so Kavka's own commands serve as the client.
      - run: |
          docker run --rm --interactive --volume "$PWD:/source" python:3.15-alpine sh -eu <<'SCRIPT'
          pip install /source
          kavka serve &
          until kavka topics --list </dev/null; do sleep 1; done
          echo hello | kavka produce --topic greetings --compression-codec lz4
          kavka consume --topic greetings --from-beginning --max-messages 1 </dev/null | grep -x hello
          SCRIPT

  suite:
    name: Lint, types and the whole suite
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - run: chmod o+x "$HOME" # root in a user namespace has no rights to the runner's files
      # Without root, the tests that need namespaces or mounts would be skipped.
      - run: sudo env "PATH=$PATH" bash .ci/run
