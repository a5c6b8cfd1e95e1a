"""The frozen file server has imported everything that it needs before it confines itself."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.edge.files.trees import write
from tests.support.node_process import request, served
from tests.support.program import find_single_binary

pytestmark = pytest.mark.slow


def test_single_binary_serves_a_directory(tmp_path: Path) -> None:
    write(tmp_path / "www/é/index.html", "hello")
    origin = f"file://{tmp_path}/www"
    with served(tmp_path, "--origin", origin, program=[str(find_single_binary())]) as node:
        assert node.get("/%C3%A9/")[::2] == (200, b"hello")
        assert request(node.edge, "GET", "/%C3%A9/?a", headers={"Range": "bytes=1-2"})[2] == b"el"
        assert [node.get(path)[0] for path in ("/%C3%A9", "/missing")] == [301, 404]
        node.replace_worker()
        assert node.get("/%C3%A9/index.html")[2] == b"hello"
