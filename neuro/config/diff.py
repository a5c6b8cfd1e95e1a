"""Human-readable diff between two revisions of the cluster configuration.

Referenced files are only reported as added, removed or changed, because they may contain keys.
"""

from __future__ import annotations

import difflib
from typing import TYPE_CHECKING, Final

from neuro.config.sites.site_loader import split_sites

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.config.revision import Revision

LINES_MAX: Final = 400
"""Maximum number of diff lines. Longer output is not useful, and aligning texts takes quadratic
time.
"""
_CONTEXT_LINES: Final = 2


def diff_revisions(old: Revision, new: Revision) -> list[str]:
    """Return the changes from revision `old` to `new` as lines in the style of `diff -u`.

    Each `@@` line shows the `hosts` of the affected site. Added, removed and changed files are
    listed first, as `+file`, `-file` and `~file`. The output is truncated after `LINES_MAX` lines.
    """
    one, other = split_sites(old.text), split_sites(new.text)
    same = set(one).intersection(other)
    before, after = (
        "".join(piece for piece in pieces if piece not in same).splitlines()
        for pieces in (one, other)
    )
    lines = [
        f"{'~' if name in old.files and name in new.files else '-+'[name in new.files]}file {name}"
        for name in sorted({*old.files, *new.files})
        if old.files.get(name) != new.files.get(name)
    ]
    if min(len(before), len(after)) > 5 * LINES_MAX:
        lines += [
            (
                f"@@ {len(one) - len(same)} sites removed, {len(other) - len(same)} added; showing "
                "the first ones:"
            )
        ]
        before, after = before[:LINES_MAX], after[:LINES_MAX]
    lines += _align(before, after)
    more = len(lines) - LINES_MAX
    return [*lines[:LINES_MAX], f"@@ and {more} more lines"] if more > 0 else lines


def _align(before: list[str], after: list[str]) -> Iterator[str]:
    for hunk in difflib.SequenceMatcher(None, before, after).get_grouped_opcodes(_CONTEXT_LINES):
        above = (line for line in reversed(before[: hunk[0][1]]) if line.startswith("hosts"))
        yield f"@@ {next(above, '')}".rstrip()
        for kind, start, stop, new_start, new_stop in hunk:
            yield from (f"{' ' if kind == 'equal' else '-'}{line}" for line in before[start:stop])
            if kind != "equal":
                yield from (f"+{line}" for line in after[new_start:new_stop])
