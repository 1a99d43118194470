# Builds a release from a version tag. Each publishing job is off until a repository variable enables it:
# see docs/internals/RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

env:
  REGISTRY: ghcr.io

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Check that the tag matches the package version
        run: test "$GITHUB_REF_NAME" = "v$(python3 -c 'import amqbroker; print(amqbroker.__version__)')"
      - name: Check that Helm accepts the version
        run: helm package config/chart --version "${GITHUB_REF_NAME#v}" --destination "$RUNNER_TEMP"

  complete:
    needs: version
    uses: ./.github/workflows/complete.yaml

  sdist:
    needs: complete
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: PYTHON=python .ci/run sdist
      - uses: actions/upload-artifact@v7
        with:
          name: sdist
          path: dist/*.tar.gz

  wheels:
    needs: sdist
    runs-on: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install -c constraints.txt cibuildwheel
      # Configured in pyproject.toml.
      - run: python -m cibuildwheel --output-dir dist
      - uses: actions/upload-artifact@v7
        with:
          name: wheels-${{ matrix.runner }}
          path: dist/*.whl

  images:
    needs: sdist
    runs-on: ${{ matrix.runner }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64}
          - {runner: ubuntu-24.04-arm, architecture: arm64}
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v7
      - name: Build and check the images
        run: |
          tag="${GITHUB_REF_NAME#v}-$ARCHITECTURE"
          options=(-f config/Containerfile --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY")
          docker build "${options[@]}" -t "amqbroker:$tag" .
          docker run --rm "amqbroker:$tag" --version | grep '(compiled)'
          for target in rabbitmq zookeeper; do
            docker build "${options[@]}" -t "amqbroker-$target:$tag" --target "$target" .
          done
          docker save -o "images-$ARCHITECTURE.tar" amqbroker{,-rabbitmq,-zookeeper}:"$tag"
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.architecture }}
          path: images-*.tar

  # Nothing is published unless everything has been built.
  publish-pypi:
    if: vars.PUBLISH_PYPI == 'true'
    needs: [wheels, images]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: sdist
          path: dist
      - uses: actions/download-artifact@v8
        with:
          pattern: wheels-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # An interrupted upload can be repeated.
          skip-existing: true

  publish-images:
    if: vars.PUBLISH_IMAGES == 'true'
    needs: [wheels, images]
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: images-*
          merge-multiple: true
      - name: Push each architecture, and a manifest list of both
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for file in images-*.tar; do docker load -i "$file"; done
          for image in amqbroker{,-rabbitmq,-zookeeper}:"${GITHUB_REF_NAME#v}"; do
            remote="$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/$image"
            for architecture in amd64 arm64; do
              docker tag "$image-$architecture" "$remote-$architecture"
              docker push "$remote-$architecture"
            done
            docker buildx imagetools create --tag "$remote" "$remote-amd64" "$remote-arm64"
          done

  publish-chart:
    if: vars.PUBLISH_CHART == 'true'
    needs: publish-images
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
      - name: Push a chart that uses the published images
        env:
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          namespace="$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}"
          sed -i "s|registry: \"\"|registry: $namespace|" config/chart/values.yaml
          helm package config/chart --version "$version" --app-version "$version"
          helm template "amqbroker-$version.tgz" | grep -F "$namespace/amqbroker:$version"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm push "amqbroker-$version.tgz" "oci://$namespace/charts"
