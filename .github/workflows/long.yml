name: Long tests

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  explore:
    uses: ./.github/workflows/explore.yml

  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: |
          python3 - >>"$GITHUB_OUTPUT" <<'SCRIPT'
          import json
          from tests.long_parts import PARTS
          print(f"names={json.dumps(list(PARTS))}")
          SCRIPT

  long:
    name: ${{ matrix.part }}
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the upgrade tests unpack the previous release
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - run: chmod o+x "$HOME" # root in a user namespace has no rights to the runner's files
      # Without root, the tests that need namespaces, mounts or Podman would be skipped.
      - run: sudo env "PATH=$PATH" bash .ci/run --long --part=${{ matrix.part }}
