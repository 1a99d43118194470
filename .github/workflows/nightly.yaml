# Every check, and the model, the random operator and the simulation with new seeds each night.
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

  # The chart with real images and a real kubelet. The runner has kind, Helm and kubectl.
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: |
          docker build -f config/Containerfile -t amqbroker:test .
          docker build -f config/Containerfile -t amqbroker-zookeeper:test --target zookeeper .
          docker build -f config/Containerfile -t amqbroker-rabbitmq:test --target rabbitmq .
          kind create cluster --wait 5m
          kind load docker-image amqbroker:test amqbroker-zookeeper:test
          kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
          docker run --rm amqbroker:test cluster secrets mq -n default | kubectl create -f -
          helm install mq config/chart --wait --set image.tag=test,requireSeparateNodes=false,resources.requests.cpu=100m
          kubectl rollout restart statefulset
          kubectl rollout status statefulset --timeout 10m
          kubectl exec mq-amqbroker-0 -- amqbroker ctl cluster_status
      - if: failure()
        run: kubectl describe pods && kubectl logs --prefix --tail 100 -l app.kubernetes.io/instance=mq

  compiled:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # The rollback tests run earlier releases.
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make compile
      - run: make test

  # Shows whether the upper bounds in pyproject.toml can be raised.
  newest-dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends zookeeper default-jre-headless
          make .venv/.ready
          .venv/bin/python -m pip install --upgrade aiohttp kazoo
      - run: make test
      - run: make test-long ARGS="tests/api tests/cluster/membership tests/server/cluster"

  # Each search is a job of its own, so that a finding of one does not skip the others.
  new-seeds:
    name: ${{ matrix.search }}
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - {search: model, command: tests.model --minutes 10, stride: 100000}
          - {search: cluster model, command: tests.model --minutes 10 --cluster, stride: 100000}
          - {search: maintenance model, command: tests.model --minutes 10 --maintenance, stride: 100000}
          - {search: operator, command: tests.operator --minutes 10, stride: 1000}
          - {search: cluster operator, command: tests.operator --minutes 10 --cluster, stride: 1000}
          - {search: simulation, command: 'tests.sim --seeds 100 --jobs "$(nproc)"', stride: 100}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make compile
      - name: Search, and print the CPU time
        env:
          STRIDE: ${{ matrix.stride }}
          TIMEFORMAT: "CPU time: %0U s user, %0S s system"
        run: |
          # Otherwise the shell would exit at a finding, before it has printed the time.
          set +e
          time .venv/bin/python -m ${{ matrix.command }} --first "$((GITHUB_RUN_NUMBER * STRIDE))"
