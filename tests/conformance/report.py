"""The result of a run as a page.

Owns the form of docs/benchmarks/conformance.md. Never runs anything.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from tests.conformance.misses import MISSES
from tests.conformance.suite import HTTP1, SUITE, Row

KINDS: Final = ("required", "optimal")

_HEAD = """# Conformance: {suite}

Made by `python -m tests.conformance --write`; do not edit by hand.

The public suite against `neurocache serve --origin ORIGIN`, one site at `/`, scored by the suite's own
verdict function. `strict` is the default profile, `permissive` is `--profile permissive`
([decision 0050](../decisions/0050-profiles.md)).

| profile | protocol | required | optimal |
|---|---|---|---|
"""


def count_passed(rows: Sequence[Row], kind: str) -> tuple[int, int]:
    """Passed and all tests of a kind."""
    of_kind = [row for row in rows if row.kind == kind]
    return sum(row.is_passed for row in of_kind), len(of_kind)


def missed(rows: Sequence[Row]) -> list[Row]:
    """The judged tests that did not pass, in the suite's order."""
    return [row for row in rows if row.kind in KINDS and not row.is_passed]


Runs = Mapping[tuple[str, str], Sequence[Row]]
"""By profile and protocol."""


def score(profile: str, protocol: str, rows: Sequence[Row]) -> str:
    """The page's line for one run."""
    cells = [" of ".join(map(str, count_passed(rows, kind))) for kind in KINDS]
    return f"| {profile} | {protocol} | {' | '.join(cells)} |"


def to_markdown(runs: Runs) -> str:
    """The page."""
    lines = [_HEAD.format(suite=SUITE)]
    for (profile, protocol), rows in runs.items():
        lines.append(f"{score(profile, protocol, rows)}\n")
    for (profile, protocol), rows in runs.items():
        if protocol != HTTP1:
            continue
        lines.append(f"\n## Missed with `{profile}`\n\n| test | kind | why |\n|---|---|---|\n")
        lines += [
            f"| `{row.id}` | {row.kind} | {MISSES[profile].get(row.id, 'not explained')} |\n"
            for row in missed(rows)
        ]
    return "".join(lines)
