# The other workflows pin their runners, Python and Java, so that a new version cannot stop a release.
# This one shows what will break when those pins move. No release waits for it.
name: Newest versions

on:
  push:
    branches: [main]
  schedule:
    - cron: "43 2 * * 3"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: The whole suite
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.x"
          check-latest: true
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25" # the newest release with long-term support
      - run: chmod o+x "$HOME" # root in a user namespace has no rights to the runner's files
      # Without root, the tests that need namespaces or mounts would be skipped.
      - run: sudo env "PATH=$PATH" bash .ci/run

  smoke:
    name: ${{ matrix.os }}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.x"
          check-latest: true
      - run: python -m pip install . -r tests/platforms/smoke/requirements.txt -c tests/constraints.txt
      - run: pytest tests/platforms/smoke
