"""A file that cannot be examined is not reported as absent."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest

from neuro.util import file_status

CHECKS = (file_status.exists, file_status.is_file, file_status.is_dir)


def test_results_equal_those_of_pathlib(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "dangling").symlink_to("missing")
    (tmp_path / "loop").symlink_to("loop")
    for name in (".", "file", "link", "dangling", "loop", "missing", "file/below", "a\0b"):
        path = tmp_path / name
        assert [check(path) for check in CHECKS] == [path.exists(), path.is_file(), path.is_dir()]


@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO], ids=errno.errorcode.get)
@pytest.mark.parametrize("check", CHECKS)
def test_failure_is_raised(tmp_path: Path, check: Callable[[Path], bool], code: int) -> None:
    failure = OSError(code, "injected")
    with mock.patch("os.stat", side_effect=failure), pytest.raises(OSError, match="injected"):
        check(tmp_path)
