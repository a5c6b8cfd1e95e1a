"""Run http-cache-tests for both profiles over each protocol, and print or write the results.

    python -m tests.engine.conformance [--write] [--suite DIRECTORY] [--profile NAME] [--protocol h2]

`--suite` selects another version of the suite, unpacked and with its dependencies.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.engine.conformance.known_failures import MISSES
from tests.engine.conformance.report import KINDS, count_passed, missed, to_markdown
from tests.engine.conformance.suite import PROTOCOLS, SuiteUnavailable, install, run_on_node
from tests.support.repository import ROOT


def main() -> int:
    """Run the suite, and return 0 if every failure is a known one."""
    parser = argparse.ArgumentParser(prog="python -m tests.engine.conformance")
    parser.add_argument("--write", action="store_true", help="write docs/benchmarks/conformance.md")
    parser.add_argument("--suite", type=Path, help="directory of another edition")
    parser.add_argument("--profile", choices=sorted(MISSES), action="append")
    parser.add_argument("--protocol", choices=PROTOCOLS, action="append")
    options = parser.parse_args()
    profiles = options.profile or list(MISSES)
    protocols = options.protocol or list(PROTOCOLS)
    if options.write and (options.suite or options.profile or options.protocol):
        parser.error("--write takes the pinned suite, both profiles and all protocols")
    try:
        root = options.suite.resolve() if options.suite else install()
        runs = {}
        with tempfile.TemporaryDirectory() as scratch, ThreadPoolExecutor() as pool:
            for number, protocol in enumerate(protocols):
                run = partial(run_on_node, protocol=protocol, root=root)
                directories = [Path(scratch, str(number), profile) for profile in profiles]
                for profile, rows in zip(
                    profiles, pool.map(run, directories, profiles), strict=True
                ):
                    runs[profile, protocol] = rows
    except SuiteUnavailable as error:
        print(f"conformance: {error}", file=sys.stderr)
        return 2
    unexplained = 0
    for (profile, protocol), rows in runs.items():
        for kind in KINDS:
            passed, count = count_passed(rows, kind)
            print(f"{profile}, {protocol}: {passed} of {count} {kind}")
        for row in missed(rows):
            known = row.id in MISSES[profile]
            unexplained += not known
            print(
                f"  {'known' if known else 'NEW  '} {row.kind} {row.id}: {row.result}, {row.detail}"
            )
    if options.write:
        (ROOT / "docs/benchmarks/conformance.md").write_text(to_markdown(runs), encoding="utf-8")
    return 1 if unexplained else 0


if __name__ == "__main__":
    sys.exit(main())
