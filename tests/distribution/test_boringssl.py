"""The build must compile only the pinned source of BoringSSL."""

from __future__ import annotations

from pathlib import Path

import pytest

import boringssl


def test_modified_source_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / boringssl.DISTRIBUTION).write_bytes(b"modified")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    with pytest.raises(SystemExit, match=f"Expected sha256 {boringssl.SHA256}"):
        boringssl.fetch()
    assert not [path for path in (tmp_path / "cache").rglob("*") if path.is_file()]
