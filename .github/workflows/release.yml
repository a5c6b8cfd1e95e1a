# Publishes a release for each vX.Y.Z tag. An architecture's files are published only if
# its tests pass, and only x86-64 is required. See docs/development/releases.md.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
    container:
      image: debian:12
      options: --privileged --init # debootstrap needs to mount file systems.
    env:
      NEUROCACHE_RELEASES: ${{ github.server_url }}/${{ github.repository }}/releases
    steps:
      - run: apt-get update && apt-get install -y binutils git make curl debootstrap iproute2
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # make soak NAME=upgrade builds the previous release
      - name: The tag is the version
        run: test "$GITHUB_REF_NAME" = "v$(sed -n 's/^__version__.* = "\(.*\)"/\1/p' neuro/__init__.py)"
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make release
      - run: make test
      - run: packaging/try_file.sh bookworm
      - run: FILE=dist/neurocache-slim packaging/try_file.sh
      - run: make soak NAME=upgrade
      - name: Keep the files, because the next tests build their own
        run: mv dist/release /tmp/release
      - run: make test-release
        env:
          NEUROCACHE_REQUIRE_ALL: "1"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: /tmp/release

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - name: One list of checksums for all architectures
        run: cd release && rm SHA256SUMS && sha256sum -- * > ../SHA256SUMS && mv ../SHA256SUMS .
      - uses: actions/attest-build-provenance@v2
        with:
          subject-path: release/*
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file release/NOTES.md release/*
        env:
          GH_TOKEN: ${{ github.token }}
