# Runs `make test-release`, the tests that the gate leaves out, and a sample of mutants, every night.
# A release runs only the former, because the result of the mutants depends on the sample.
name: release-tests
on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    container:
      image: debian:12
      options: --privileged --init
    env:
      NEUROCACHE_REQUIRE_ALL: "1"
    steps:
      - run: apt-get update && apt-get install -y binutils git make curl
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make test-release
      - run: make torch soak NAME=mutants SOAK_ARGS="--sample 500 --seed $GITHUB_RUN_NUMBER"
