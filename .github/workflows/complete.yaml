# `.ci/run --all`, for the nightly and release workflows.
name: Complete

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The script runs as root, installs Debian's packages, and creates namespaces and mounts.
    container:
      image: debian:bookworm
      options: --privileged --init --shm-size 2g
    env:
      CI_TIME_FACTOR: "2"
      LANG: C.UTF-8
    steps:
      # Without git, the checkout would have no history.
      - name: Install git
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates curl git xz-utils
          git config --system --add safe.directory '*'
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install Python
        run: |
          micromamba create -y -q -p /opt/python --override-channels -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3* /usr/local/bin/
      - run: .ci/run --all
