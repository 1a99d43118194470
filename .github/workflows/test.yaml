# The checks and tests on each Python. `.ci/run --all` is the complete suite.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
        with:
          # The rollback tests run earlier releases.
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - name: Install ZooKeeper for the cluster tests
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends zookeeper default-jre-headless
      - run: make check test PYTHON=python${{ matrix.python }}
      - run: make test ARGS="-m 'long and not nightly' --ignore tests/test_architecture.py"
