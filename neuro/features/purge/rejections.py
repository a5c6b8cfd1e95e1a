"""Alerts about rejected purges, because applications rarely report them.

A known sender, which is authorized or is the site's origin, causes a warning. Any other one may be
a scanner. It causes only a notice, and such notices can be shown for at most a third of each day.
A rejection on the admin API is always a notice, because the caller sees the error.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.telemetry.alerts import Row
    from neuro.util.clock import Clock

TOKEN_FIX: Final = "send a valid `Authorization: Bearer TOKEN` header"  # noqa: S105 (a message)
SHOWN_MS: Final = 3_600_000
UNKNOWN_KEPT_MS: Final = 24 * SHOWN_MS
"""An unknown sender is reported once in this time."""
SENDERS_MAX: Final = 8
"""For each of the two kinds, so that scanners cannot displace an application."""


class Sender(NamedTuple):
    """A client address, and the title of the site that it has addressed, or an empty string."""

    address: str
    site: str
    is_admin_api: bool = False

    def describe(self) -> str:
        """Return the subject of an alert."""
        site = f" of site `{self.site}`" if self.site else ""
        port = " on the admin API" if self.is_admin_api else ""
        return f"a purge{site} from {self.address}{port}"


class _Rejection(NamedTuple):
    at_ms: int
    fix: str


class RejectedPurges:
    """The recent rejections of a node, by sender and status."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._known: dict[tuple[Sender, int], _Rejection] = {}
        self._unknown: dict[tuple[Sender, int], _Rejection] = {}

    def record(self, sender: Sender, status: int, fix: str, *, is_known: bool) -> None:
        """Record a rejection. `fix` must not contain any text from an unknown sender."""
        key = (sender, status)
        now_ms = self._clock.monotonic_ms()
        if is_known:
            self._known[key] = _Rejection(now_ms, fix)
            if len(self._known) > SENDERS_MAX:
                del self._known[min(self._known, key=self._known.__getitem__)]
            return
        oldest_ms = now_ms - UNKNOWN_KEPT_MS
        self._unknown = {k: each for k, each in self._unknown.items() if each.at_ms > oldest_ms}
        if len(self._unknown) < SENDERS_MAX:
            self._unknown.setdefault(key, _Rejection(now_ms, fix))

    def forget(self, sender: Sender, status: int | None = None) -> None:
        """End a sender's alert whose cause has been fixed, or without a status all of them."""
        for table in (self._known, self._unknown):
            for key in [key for key in table if key[0] == sender and status in (None, key[1])]:
                del table[key]

    def list_alerts(self) -> Iterator[Row]:
        """Yield the rejections of the last hour."""
        oldest_ms = self._clock.monotonic_ms() - SHOWN_MS
        command = "neurocache ctl purge --host HOST"
        for (sender, _), (at_ms, fix) in self._known.items():
            if at_ms > oldest_ms:
                text = f"{sender.describe()} was rejected, so pages may be outdated: {fix}"
                # A mistyped command must not make a node degraded.
                yield "notice" if sender.is_admin_api else "warning", text, command
        for (sender, _), (at_ms, fix) in self._unknown.items():
            if at_ms > oldest_ms:
                text = f"{sender.describe()} was denied. Only if your application sent it, {fix}"
                yield "notice", text, command
