"""How long alerts about rejected purges are shown, and how many."""

from __future__ import annotations

import pytest

from neuro.features.purge.rejections import (
    SENDERS_MAX,
    SHOWN_MS,
    UNKNOWN_KEPT_MS,
    RejectedPurges,
    Sender,
)
from tests.support.manual_clock import ManualClock

SENDER = Sender("192.0.2.1", "site")


def list_fixes(rejections: RejectedPurges) -> list[str]:
    return [text.split()[-1] for _, text, _ in rejections.list_alerts()]


@pytest.mark.parametrize("is_known", [False, True])
def test_alert_names_its_sender_and_expires(is_known: bool) -> None:
    clock = ManualClock()
    rejections = RejectedPurges(clock)
    rejections.record(SENDER, 403, "fix", is_known=is_known)
    clock.advance_ms(SHOWN_MS - 1)
    ((_, text, _),) = rejections.list_alerts()
    assert text.startswith("a purge of site `site` from 192.0.2.1 was ")
    clock.advance_ms(1)
    assert not list_fixes(rejections)


def test_unknown_sender_is_reported_once_per_period() -> None:
    clock = ManualClock()
    rejections = RejectedPurges(clock)
    for delay_ms, fixes in ((0, ["fix"]), (UNKNOWN_KEPT_MS - 1, []), (1, ["fix"])):
        clock.advance_ms(delay_ms)
        rejections.record(SENDER, 403, "fix", is_known=False)
        assert list_fixes(rejections) == fixes


def test_newest_known_senders_are_kept() -> None:
    clock = ManualClock()
    rejections = RejectedPurges(clock)
    addresses = [f"192.0.2.{number}" for number in range(SENDERS_MAX + 1)]
    for address in addresses:
        rejections.record(Sender(address, ""), 400, address, is_known=True)
        clock.advance_ms(1)
    assert list_fixes(rejections) == addresses[1:]


def test_only_the_alerts_of_the_given_sender_and_status_end() -> None:
    rejections = RejectedPurges(ManualClock())
    rejections.record(SENDER, 403, "token", is_known=True)
    rejections.record(SENDER, 400, "syntax", is_known=True)
    rejections.record(Sender("192.0.2.2", "site"), 403, "other", is_known=True)
    rejections.forget(SENDER, 403)
    assert list_fixes(rejections) == ["syntax", "other"]
    rejections.forget(SENDER)
    assert list_fixes(rejections) == ["other"]
