"""When a node reloads its certificate files, and how it reports failures."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro.cluster.pki import cert_expiry
from neuro.cluster.pki.cert_expiry import ExpiryWarner, describe_expiry
from neuro.cluster.pki.peer_tls_contexts import CertificateWatch
from neuro.kvstore.mtls.certificates import CertificateError
from tests.cluster.fake_driver import list_events


def test_files_are_reloaded_once_per_change_and_not_while_one_is_missing(tmp_path: Path) -> None:
    file = tmp_path / "node.pem"
    file.write_text("old")
    loaded: list[str] = []
    watch = CertificateWatch([file], [lambda: loaded.append(file.read_text())])
    watch.reload_if_changed()
    file.unlink()
    watch.reload_if_changed()
    file.write_text("renewed")
    for _ in range(2):
        watch.reload_if_changed()
    assert loaded == ["renewed"]


def test_failed_reload_is_repeated_without_a_change_and_logged_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def reload() -> None:
        if errors:
            raise CertificateError(errors.pop())
        loaded.append(file.read_text())

    errors = ["unreadable", "unreadable"]
    loaded: list[str] = []
    file = tmp_path / "node.pem"
    watch = CertificateWatch([file], [reload])
    file.write_text("renewed")
    for _ in range(3):
        watch.reload_if_changed()
    assert loaded == ["renewed"]
    assert len(list_events(caplog, "cluster certificate reload failed")) == 1


def test_expiry_is_checked_every_10_minutes_and_logged_every_24_hours(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def count_warnings(now_s: float, days_left: int) -> int:
        monkeypatch.setattr(cert_expiry, "time", SimpleNamespace(monotonic=lambda: now_s))
        row = describe_expiry(now - timedelta(days=300), now + timedelta(days=days_left), now)
        warner.check(lambda: [row])
        return len(caplog.records)

    now = datetime(2026, 1, 1, tzinfo=UTC)
    warner = ExpiryWarner()
    assert count_warnings(1_000, days_left=100) == 0
    assert [count_warnings(1_600 + later_s, 1) for later_s in (-1, 0, 600, 86_400)] == [0, 1, 1, 2]
