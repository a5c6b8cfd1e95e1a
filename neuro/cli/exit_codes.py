"""Exit codes. Scripts depend on them, so a meaning never changes."""

from __future__ import annotations

from typing import Final

OK: Final = 0
FAILED: Final = 1
USAGE: Final = 2
NOT_FOUND: Final = 3
UNREACHABLE: Final = 4
UNHEALTHY: Final = 5
COMPARE_FAILED: Final = 6
UNKNOWN: Final = 7
TIMEOUT: Final = 8
PARTIAL: Final = 9

MEANINGS: Final = {
    OK: "Success",
    FAILED: "Failure; see the error message",
    USAGE: "Invalid arguments or configuration",
    NOT_FOUND: "The key or other item does not exist",
    UNREACHABLE: "Cannot connect to the node",
    UNHEALTHY: "The node responds, but is not ready",
    COMPARE_FAILED: "A comparison failed; nothing was written",
    UNKNOWN: "Outcome unknown: the command may have been applied, or still may be",
    TIMEOUT: "Timed out",
    PARTIAL: "The purge is committed, but some nodes have not applied it yet",
    130: "Interrupted by SIGINT (`serve`: by a second SIGINT)",
    143: "`serve` was stopped by a second SIGTERM",
}
