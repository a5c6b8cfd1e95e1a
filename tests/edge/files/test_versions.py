"""A response has one version of a file, whatever happens to the file while it is being sent."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from starlette.types import Message

from neuro.edge.files import versions
from neuro.edge.files.responses import DirectoryApp

CONTENT = b"old\n" * 200_000


def append(file: Path) -> None:
    with file.open("ab") as stream:
        stream.write(b"more\n" * 20_000)


def rename(file: Path) -> None:
    """Replace the file by one with the same size, time and ends."""
    (new := file.with_name("new")).write_bytes(CONTENT[:400_000] + b"!" + CONTENT[400_001:])
    os.utime(new, (1, 1))
    new.replace(file)


HARMLESS: dict[str, Callable[[Path], object]] = {
    "append": append,
    "rename": rename,
    "delete": Path.unlink,
}
OVERWRITES: dict[str, Callable[[Path], object]] = {
    "same size": lambda file: file.write_bytes(b"new\n" * 200_000),
    "longer": lambda file: file.write_bytes(b"new\n" * 300_000),
    "shorter": lambda file: file.write_bytes(b"new\n"),
}


@pytest.fixture(params=["hashed", "large"])
def file(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    if request.param == "large":
        monkeypatch.setattr(versions, "HASHED_BYTES_MAX", len(CONTENT) - 1)
    (tmp_path / "file").write_bytes(CONTENT)
    os.utime(tmp_path / "file", (1, 1))
    return tmp_path / "file"


@pytest.fixture
def app(tmp_path: Path) -> Iterator[DirectoryApp]:
    yield DirectoryApp(root := os.open(tmp_path, os.O_PATH), "")
    os.close(root)


async def download(
    app: DirectoryApp, file: Path, change: Callable[[Path], object], *headers: tuple[bytes, bytes]
) -> tuple[bytes, bytes]:
    """Change the file after the first chunk, and return the tag and the bytes that were sent."""
    messages: list[Message] = []

    async def send(message: Message) -> None:
        messages.append(message)
        if len(messages) == 2:
            change(file)

    scope = {"type": "http", "method": "GET", "raw_path": b"/file", "headers": list(headers)}
    with contextlib.suppress(OSError, ExceptionGroup):
        await app(scope, asyncio.Queue[Message]().get, send)
    return dict(messages[0]["headers"])[b"etag"], b"".join(each["body"] for each in messages[1:])


@pytest.mark.parametrize("name", HARMLESS)
async def test_download_has_the_announced_bytes(app: DirectoryApp, file: Path, name: str) -> None:
    assert (await download(app, file, HARMLESS[name]))[1] == CONTENT


@pytest.mark.parametrize("name", OVERWRITES)
async def test_download_of_an_overwritten_file_is_incomplete(
    app: DirectoryApp, file: Path, name: str
) -> None:
    assert len((await download(app, file, OVERWRITES[name]))[1]) < len(CONTENT)


@pytest.mark.parametrize(
    ("modified_s", "now_s", "expected"), [(100, 103, True), (100, 101, False), (1, 103, False)]
)
def test_date_is_reliable_only_if_it_is_from_the_last_write_and_has_passed(
    monkeypatch: pytest.MonkeyPatch, modified_s: int, now_s: int, expected: bool
) -> None:
    monkeypatch.setattr(versions, "time", SimpleNamespace(time=lambda: now_s))
    status: Any = SimpleNamespace(st_mtime=modified_s, st_ctime=100)
    assert versions.File("", Path(), status).has_reliable_date() == expected


async def test_similar_replacement_has_another_tag(app: DirectoryApp, file: Path) -> None:
    assert (await download(app, file, rename))[0] != (await download(app, file, Path.unlink))[0]


@pytest.mark.parametrize("file", ["large"], indirect=True)
async def test_later_slice_has_the_same_version_until_the_file_is_overwritten(
    app: DirectoryApp, file: Path
) -> None:
    tag, _ = await download(app, file, append)
    headers = (b"range", b"bytes=-8"), (b"if-range", tag)
    assert await download(app, file, OVERWRITES["longer"], *headers) == (tag, CONTENT[-8:])
    assert (await download(app, file, Path.unlink, *headers))[0] != tag
