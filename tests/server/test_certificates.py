"""Tests of cluster certificate reloading and expiry warnings on a running node."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from neuro.cluster.pki import cert_expiry
from neuro.cluster.pki.cert_expiry import ExpiryWarner, describe_expiry
from neuro.cluster.pki.peer_tls_contexts import CertificateWatch
from neuro.kvstore.mtls.certificates import CertificateError
from neuro.telemetry.schemas.status import CertificateFile
from tests.support.certificate_files import issue, write

START = datetime(2026, 1, 1, tzinfo=UTC)
ENDS = {"year.pem": (365, 10), "day.pem": (1, 0.5), "good.pem": (365, 100)}
"""Days that each lives, and those that are left at the start."""


async def test_files_that_change_are_read_again_and_bad_ones_leave_things_as_they_are(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "node.pem"
    extra = tmp_path / "revoked"
    file.write_text("old")
    read: list[str] = []

    def reload() -> None:
        text = file.read_text()
        if text == "broken":
            raise CertificateError("no certificate")
        read.append(text)

    watch = CertificateWatch([file], [reload], poll_s=0.005, optional=[extra])
    async with watch:

        async def until(count: int) -> None:
            async with asyncio.timeout(30):
                while len(read) < count:
                    await asyncio.sleep(0.005)

        file.write_text("broken")
        async with asyncio.timeout(30):
            while "no certificate" not in str([record.__dict__ for record in caplog.records]):
                await asyncio.sleep(0.005)
        file.unlink()
        await asyncio.sleep(0.02)
        file.write_text("renewed")
        await until(1)
        # A file that need not be there counts as soon as it is.
        extra.write_text("more")
        await until(2)
        extra.unlink()
        await until(3)
    assert read == ["renewed"] * 3


async def test_expiry_warning_includes_the_command_to_fix_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file, key = write(tmp_path / "node-1.pem", issue("node-1", days=0.1).pem), tmp_path / "key"
    write(key, b"no certificate")
    watch = CertificateWatch([file, key], [lambda: None], poll_s=0.005, fix="renew it")
    async with watch:
        (row,) = watch.describe()
        assert (row["file"], row["expiring_soon"], row["fix"]) == (str(file), True, "renew it")

        def find_warnings() -> list[str]:
            return [vars(each)["fix"] for each in caplog.records if "expire" in each.message]

        async with asyncio.timeout(30):
            while not find_warnings():
                await asyncio.sleep(0.005)
            write(file, issue("node-1", days=300).pem)
            while watch.describe()[0]["expiring_soon"]:
                await asyncio.sleep(0.005)
    assert find_warnings() == ["renew it"]


# -- Expiry warnings and their frequency.


def test_each_certificate_is_named_once_a_day_also_one_that_lives_no_longer(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    clock = SimpleNamespace(now_s=5.0)
    monkeypatch.setattr(cert_expiry, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    warning, told = ExpiryWarner(), []

    def describe() -> list[CertificateFile]:
        now = START + timedelta(seconds=clock.now_s)
        ends = {file: START + timedelta(days=left) for file, (_, left) in ENDS.items()}
        return [
            {
                "file": file,
                "fix": "",
                **describe_expiry(end - timedelta(days=ENDS[file][0]), end, now),
            }
            for file, end in ends.items()
        ]

    for minute in range(0, 30 * 60, 5):
        clock.now_s = 5.0 + 60 * minute
        warning.check(describe)
        told += [(minute // 60, vars(each)["file"]) for each in caplog.records]
        caplog.clear()
    assert told == [(0, "year.pem"), (8, "day.pem"), (24, "year.pem")]
