# Builds the release artifacts from a version tag. Publishing is manual: see docs/internals/RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  complete:
    uses: ./.github/workflows/complete.yaml

  sdist:
    needs: complete
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - name: Check that the tag matches the package version
        run: test "$GITHUB_REF_NAME" = "v$(python -c 'import amqbroker; print(amqbroker.__version__)')"
      - run: PYTHON=python .ci/run sdist
      - uses: actions/upload-artifact@v4
        with:
          name: sdist
          path: dist/*.tar.gz

  wheels:
    needs: sdist
    runs-on: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        # Linux and macOS, each on x86-64 and Arm.
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15-intel, macos-15]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - run: python -m pip install -c constraints.txt cibuildwheel
      # Configured in pyproject.toml.
      - run: python -m cibuildwheel --output-dir dist
      - uses: actions/upload-artifact@v4
        with:
          name: wheels-${{ matrix.runner }}
          path: dist/*.whl

  image:
    needs: sdist
    runs-on: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v5
      - name: Build and check the image
        run: |
          image="amqbroker:${GITHUB_REF_NAME#v}"
          docker build -f config/Containerfile -t "$image" .
          docker run --rm "$image" --version | grep '(compiled)'
          docker build -f config/Containerfile -t "${image/:/-zookeeper:}" --target zookeeper .
          docker build -f config/Containerfile -t "${image/:/-rabbitmq:}" --target rabbitmq .
          docker save -o amqbroker-image.tar "$image" "${image/:/-zookeeper:}" "${image/:/-rabbitmq:}"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: amqbroker-image.tar
