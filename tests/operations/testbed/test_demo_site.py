"""The demo's site, ports and options, without nodes."""

from __future__ import annotations

import io
import re
import socket
from typing import TYPE_CHECKING

from PIL import Image

from neuro.cli.main import main
from neuro.testbed import demo_cluster
from neuro.testbed.cluster_state import ClusterLocation
from neuro.testbed.demo.site import find_resource

if TYPE_CHECKING:
    from pathlib import Path

    import pytest


def read(path: str) -> bytes:
    resource = find_resource(path, 0)
    assert resource is not None, path
    return resource.body


def test_all_links_work_and_the_site_is_larger_than_all_caches() -> None:
    paths, pictures = ["/"], set()
    for path in paths:
        html = read(path).decode()
        paths.extend(set(re.findall(r'href="(/.*?)"', html)) - set(paths))
        pictures.update(re.findall(r'<img src="(.*?)"', html))
    picture = read(min(pictures))
    Image.open(io.BytesIO(picture)).load()
    assert len(pictures) * len(picture) > demo_cluster.NODE_COUNT * demo_cluster.CACHE_MIB << 20


def test_a_port_in_use_is_reported_and_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, said = ClusterLocation("demo", tmp_path), list[str]()
    with socket.create_server(("127.0.0.1", 0)) as other, location.locked():
        monkeypatch.setattr(demo_cluster, "DASHBOARD_PORT", port := other.getsockname()[1])
        demo = demo_cluster.Demo.plan(location, said.append, has_auto_ports=False)
    assert f"port {port} is in use, so the demo uses {demo.dashboard_port} instead" in said


def test_simulated_visitors_never_get_another_origin(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["test", "start", "--demo", "--origin", "http://127.0.0.1:1"]) == 2
    assert "without simulated visitors" in capsys.readouterr().err
