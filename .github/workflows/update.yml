# Opens one pull request for each lock that has updates, every week. A maintainer reviews and merges it.
# The repository must allow workflows to create pull requests.
name: update
on:
  schedule:
    - cron: "23 5 * * 1"
  workflow_dispatch:
permissions:
  contents: write
  pull-requests: write
  actions: write

jobs:
  update:
    strategy:
      fail-fast: false
      matrix:
        include:
          - lock: build/sources.toml
            branch: update/sources
            command: packaging/make_venv.sh && .venv/bin/python build/update_sources.py
          - lock: requirements.lock
            branch: update/python-packages
            command: make lock LOCK_ARGS=--upgrade
          - lock: packaging/runtime.lock
            branch: update/runtime
            command: make lock-runtime
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false # Resolving packages can execute their setup.py.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ matrix.command }}
      - id: request
        if: ${{ !cancelled() }} # One failed library must not delay the updates of the others.
        uses: peter-evans/create-pull-request@v7
        with:
          branch: ${{ matrix.branch }}
          commit-message: "build: update ${{ matrix.lock }}"
          title: "build: update ${{ matrix.lock }}"
          body: "The result of `${{ matrix.command }}`."
      # A pull request that a workflow opens does not start other workflows.
      - if: ${{ !cancelled() && contains(fromJSON('["created", "updated"]'), steps.request.outputs.pull-request-operation) }}
        run: gh workflow run ci.yml --ref ${{ matrix.branch }}
        env:
          GH_TOKEN: ${{ github.token }}
