"""The form of alert rules. Each alert has a command to investigate or fix the problem."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.telemetry.schemas.status import Alert

Level = Literal["error", "warning", "notice"]
Row = tuple[Level, str, str]
"""The level, text and command of an alert."""
_DAYS_MIN: Final = 2.0
"""Shorter remaining validity is shown in hours, because some certificates last only a day."""


class Problem(NamedTuple):
    """A reason why the cluster is not healthy. See `neuro.server.reports.health`."""

    code: str
    """The stable code in the warnings of `/readyz`."""
    level: Level
    text: str
    command: str
    node: int = 0
    """The member whose state it describes, if any."""


def make_alerts(page: str, rows: Iterable[Row]) -> list[Alert]:
    """Return alerts that link to a page of the dashboard, or to none if `page` is empty."""
    return [
        {"level": level, "text": text, "command": command, "page": page}
        for level, text, command in rows
    ]


def make_expiry_alert(subject: str, days_left: float, command: str) -> Row:
    """Describe a certificate that has expired or soon will."""
    if days_left <= 0:
        return "error", f"{subject} has expired", command
    left = f"{days_left:.0f} days" if days_left >= _DAYS_MIN else f"{24 * days_left:.0f} hours"
    return "warning", f"{subject} expires in {left}", command
