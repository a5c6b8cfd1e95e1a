# Runs the gate, .ci/run, on both supported versions of Debian, and `make test` on Fedora and on ARM.
name: ci
on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: debian:${{ matrix.debian }}
      # The cluster tests create network namespaces, and the disk tests mount small file systems.
      # An init process reaps the nodes that tests kill.
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      # .ci/run installs everything else, but Debian packages neither Helm nor micromamba.
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-reports-debian-${{ matrix.debian }}
          path: build/out/test-reports

  fedora:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: fedora:43
      options: --init
    steps:
      - run: dnf install -y binutils git make openssl util-linux procps-ng iproute gawk etcd
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make test
      - run: make && packaging/try_file.sh

  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    container:
      image: debian:13
      options: --init
    steps:
      - run: apt-get update && apt-get install -y binutils git make curl
      - run: curl -fsSL https://micro.mamba.pm/install.sh | BIN_FOLDER=/usr/local/bin INIT_YES=no CONDA_FORGE_YES=no bash
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: make test
      - run: make && packaging/try_file.sh
