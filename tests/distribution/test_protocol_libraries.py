"""The build must not link protocol libraries that are older than the stated minimum."""

from __future__ import annotations

from pathlib import Path

import pytest

import protocol_libraries
from protocol_libraries import FOLDER_VARIABLE, VERSIONS_MIN, library_folder, read_version


def write_libraries(folder: Path, **versions: str) -> None:
    files = {f"lib/{name}": "" for name in protocol_libraries.ARCHIVES}
    files |= {f"include/{name}": "" for name in protocol_libraries.HEADERS}
    files[protocol_libraries.PACKAGE_VERSIONS] = '{"libnghttp3-dev": "1"}'
    for name, version in (VERSIONS_MIN | versions).items():
        files[f"include/{name}/version.h"] = f'#define {name.upper()}_VERSION "{version}"\n'
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.mark.parametrize("library", VERSIONS_MIN)
def test_own_libraries_may_be_newer_but_not_older(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, library: str
) -> None:
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    write_libraries(tmp_path, **{library: "1.100.0-DEV"})
    assert library_folder() == tmp_path
    write_libraries(tmp_path, **{library: "1.8.0"})
    with pytest.raises(SystemExit, match=f"{library} is 1.8.0, expected {VERSIONS_MIN[library]}"):
        library_folder()


def test_outdated_libraries_are_fetched_again_and_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    offered = iter(["1.9.0", "2.0.0"])
    monkeypatch.delenv(FOLDER_VARIABLE, raising=False)
    monkeypatch.setattr(protocol_libraries, "FOLDER", tmp_path)
    monkeypatch.setattr(
        protocol_libraries, "_fetch", lambda folder: write_libraries(folder, nghttp3=next(offered))
    )
    write_libraries(tmp_path, nghttp3="1.8.0")
    with pytest.raises(SystemExit, match=r"mirror: nghttp3 is 1\.9\.0"):
        library_folder()
    for _ in range(2):
        assert read_version(library_folder(), "nghttp3") == "2.0.0"
