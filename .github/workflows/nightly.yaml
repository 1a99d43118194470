# Every check, and the model and the simulation with new seeds each night.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  complete:
    uses: ./.github/workflows/complete.yaml

  new-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # The rollback tests run earlier releases.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: make compile
      - run: make test
      - name: Compare the broker with its model
        run: |
          model=(.venv/bin/python -m tests.model --minutes 10 --first "$((GITHUB_RUN_NUMBER * 100000))")
          "${model[@]}"
          "${model[@]}" --cluster
          "${model[@]}" --maintenance
      - run: .venv/bin/python -m tests.sim --seeds 100 --first "$((GITHUB_RUN_NUMBER * 100))" --jobs "$(nproc)"
