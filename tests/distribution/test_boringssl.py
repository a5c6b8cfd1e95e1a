"""The build must compile only the pinned source of BoringSSL."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from threading import Thread

import pytest

import boringssl


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return the directory of grpcio on the package index that pip is configured to use."""
    (project := tmp_path / "index" / "grpcio").mkdir(parents=True)
    handler = partial(SimpleHTTPRequestHandler, directory=str(project.parent))
    with HTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("PIP_INDEX_URL", f"http://127.0.0.1:{server.server_port}/")
        monkeypatch.setenv("no_proxy", "*")
        yield project
        server.shutdown()


@pytest.mark.parametrize("is_provided", [False, True])
def test_modified_source_is_rejected(tmp_path: Path, project: Path, is_provided: bool) -> None:
    ((tmp_path if is_provided else project) / boringssl.DISTRIBUTION).write_bytes(b"modified")
    with pytest.raises(SystemExit, match=f"expected {boringssl.SHA256}"):
        boringssl.fetch(tmp_path)
    assert not list(tmp_path.glob("boringssl*"))


@pytest.mark.usefixtures("project")
def test_failed_download_says_where_to_put_the_file(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match=f"does not list it\nPut that file into {tmp_path}"):
        boringssl.fetch(tmp_path)
