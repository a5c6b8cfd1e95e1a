# Scans the SBOMs of the main branch and of the latest release for known vulnerabilities, every day.
name: scan
on:
  schedule:
    - cron: "41 4 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  scan:
    strategy:
      fail-fast: false
      matrix:
        subject: [main, release]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - if: matrix.subject == 'main'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: matrix.subject == 'main'
        run: make sbom
      - if: matrix.subject == 'release'
        run: |
          tag=$(gh release list --json tagName,isLatest --jq '.[] | select(.isLatest).tagName')
          if [[ -n $tag ]]; then
            gh release download "$tag" --pattern neurocache-linux-x86_64.cdx.json --output dist/neurocache.cdx.json
          fi
        env:
          GH_TOKEN: ${{ github.token }}
      - if: hashFiles('dist/neurocache.cdx.json') != ''
        uses: anchore/scan-action@v6
        with:
          sbom: dist/neurocache.cdx.json
          severity-cutoff: medium
          output-format: table
