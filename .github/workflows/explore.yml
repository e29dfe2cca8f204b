name: Explore

on:
  workflow_dispatch:
  workflow_call: # by long.yml and release.yml

permissions:
  contents: read

jobs:
  explore:
    name: Fresh seeds ${{ matrix.worker }}
    runs-on: ubuntu-24.04
    timeout-minutes: 50
    strategy:
      fail-fast: false
      matrix:
        worker: [1, 2, 3, 4] # each draws and prints its own first seed
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install -e '.[test]' -c tests/constraints.txt
      - run: python -m tests.simulator.explorer --seconds 1800
