# The long tests, and the simulation. Unlike `.ci/run`, each night uses new seeds.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make test-long compile
      - run: .venv/bin/python -m tests.sim --seeds 100 --first "$((GITHUB_RUN_NUMBER * 100))" --jobs "$(nproc)"
