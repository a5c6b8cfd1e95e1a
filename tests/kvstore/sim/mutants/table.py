"""The table of mutants in `docs/development/internals/raft.md`, with a seed that catches each.

The seed search writes the rows, and both the search and the tests start from them. Rows of deleted
mutants are dropped on the next write.
"""

from __future__ import annotations

import re
import statistics

from tests.kvstore.sim.mutants.catalogue import MUTANTS, Mutant
from tests.support.repository import ROOT

DOCUMENT = ROOT / "docs/development/internals/raft.md"
HEAD = "| mutant | seed | caught by |\n|---|---|---|\n"
_ROW = re.compile(r"\| (.+) \| (\d+|-) \| (.+) \|")

Catch = tuple[int, str]
"""A seed (0: none is known) and the invariant that it breaks."""


def format_row(mutant: Mutant, catch: Catch) -> str:
    """Return the row of a mutant."""
    seed, caught_by = catch
    return f"| {mutant.name} | {seed or '-'} | {caught_by} |"


def read_catches() -> dict[str, Catch]:
    """What the table knows, by the bug's name."""
    text = DOCUMENT.read_text(encoding="utf-8")
    rows = _ROW.findall(text[text.index(HEAD) :])
    return {name: (0 if seed == "-" else int(seed), by) for name, seed, by in rows}


def write_catches(updates: dict[str, Catch]) -> None:
    """Merge these results into the table."""
    catches = read_catches() | updates
    known = [mutant for mutant in MUTANTS if mutant.name in catches]
    seeds = [catches[mutant.name][0] for mutant in known if catches[mutant.name][0]]
    summary = (
        f"{len(seeds)} of {len(MUTANTS)} mutants were caught in the last search, half of them "
        f"by seed {statistics.median_low(seeds)} or an earlier one, all by seed {max(seeds)}."
    )
    rows = [format_row(mutant, catches[mutant.name]) for mutant in known]
    table = HEAD + "\n".join(rows) + f"\n\n{summary}\n"
    text = DOCUMENT.read_text(encoding="utf-8")
    start = text.index(HEAD)
    tail = re.sub(r"\A(?:\|.*\n)*\n[^\n]*\n", "", text[start + len(HEAD) :])
    DOCUMENT.write_text(text[:start] + table + tail, encoding="utf-8")
