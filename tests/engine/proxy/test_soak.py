"""Short floods and stampedes, and checks that the cache soak test detects failures."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from tests.soak import cache, stampede
from tests.soak.cache_record import Record, Sample
from tests.support import faulty_origin


@pytest.mark.slow
def test_a_wrong_byte_is_found(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    right = faulty_origin.content

    def wrong(page: int, version: int) -> bytes:
        return right(page, version)[:-1] + b"!"

    monkeypatch.setattr(faulty_origin, "content", wrong)
    assert cache.main(["--minutes", "0.5", "--clients", "2", "--seed", "5"]) == 1
    assert "wrong bytes" in capsys.readouterr().err


@pytest.mark.slow
def test_a_flood_of_unique_urls_fails_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    args = ["flood", "--seconds", "2", "--clients", "8", "--memory", "16MiB"]
    assert stampede.main(args) == 0, capsys.readouterr().out


@pytest.mark.slow
def test_a_stampede_contacts_the_origin_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert stampede.main(["stampede", "--clients", "200", "--delay", "1"]) == 0, (
        capsys.readouterr().out
    )


def test_logs_give_their_paths_in_order(tmp_path: Path) -> None:
    line = b'h - - [30/Aug/1995:00:00:00 +0000] "GET /%b HTTP/1.0" 200 1\n'
    (tmp_path / "a.gz").write_bytes(
        gzip.compress(b"".join(line % path for path in (b"x?q=1", b"y")))
    )
    (tmp_path / "b").write_bytes(line % b"x?q=1")
    (tmp_path / "README.md").write_text("no log")
    assert cache.read_targets(tmp_path, 1) == ([b"/0/x?q=1", b"/1/y", b"/0/x?q=1"], ["a.gz", "b"])


def test_memory_that_grows_is_found() -> None:
    find_growth([50, 100, 101, 102])
    with pytest.raises(AssertionError, match="has grown"):
        find_growth([40 * step for step in range(8)])


def find_growth(resident_mib: list[int]) -> None:
    record = Record(["a log"], "32MiB", 0.1, 1, 8)
    record.samples = [Sample(at, at, mib << 20) for at, mib in enumerate(resident_mib)]
    record.check_memory()
