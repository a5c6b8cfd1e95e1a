"""The demo's site, ports and options, without nodes."""

from __future__ import annotations

import io
import re
import socket
from typing import TYPE_CHECKING

import pytest
from PIL import Image

from neuro.cli.main import main
from neuro.cli.test.cluster import remove_leftovers
from neuro.config.load import load_config
from neuro.config.revision import SharedText
from neuro.errors import ConfigError
from neuro.testbed import cluster_port_assignment, demo_cluster
from neuro.testbed.cluster import LocalCluster
from neuro.testbed.cluster_state import ClusterLocation
from neuro.testbed.demo.forms import DEPLOY_PATH, EDITOR_PATH, LOGIN_PATH, Forms
from neuro.testbed.demo.site import Site, find_resource
from neuro.testbed.errors import LocalClusterError

if TYPE_CHECKING:
    from pathlib import Path

DEPLOY_URL = "http://origin.test/deploy"


def read(path: str, site: Site | None = None) -> bytes:
    resource = find_resource(site or Site(DEPLOY_URL), path, 0, "localhost")
    assert resource is not None, path
    return resource.body


def test_all_links_work_and_the_site_is_larger_than_all_caches() -> None:
    paths, pictures = ["/"], set()
    for path in paths:
        html = read(path).decode()
        paths.extend(set(re.findall(r'<a href="(/.*?)"', html)) - {*paths})
        pictures.update(re.findall(r'="(/[^"]*\.png)"', html))
        assert all(map(read, re.findall(r'="(/[^"]*\.(?:svg|js|css)[^"]*)"', html)))
    picture = read(min(pictures))
    Image.open(io.BytesIO(picture)).load()
    assert len(pictures) * len(picture) > demo_cluster.NODE_COUNT * demo_cluster.CACHE_MIB << 20


def test_only_a_logged_in_editor_changes_the_front_page_and_the_sitemap() -> None:
    editor = Forms(site := Site(DEPLOY_URL))
    assert not editor.respond(LOGIN_PATH, "", "password=wrong", 1).headers
    assert editor.respond(EDITOR_PATH, "demo_session=1", "headline=x", 1).headers == (
        "Location: /login",
    )
    assert site == Site(DEPLOY_URL)
    cookie = editor.respond(LOGIN_PATH, "", "password=demo", 1).headers[1].split()[1]
    editor.respond(EDITOR_PATH, f"{cookie} other=1", "headline=%3Cb%3E", 1)
    assert b"<h1>&lt;b&gt;</h1>" in read("/", site)
    assert read("/sitemap.xml", site) != read("/sitemap.xml")


def test_only_a_submitted_deployment_changes_the_stylesheet_of_a_page() -> None:
    forms = Forms(site := Site(DEPLOY_URL))
    forms.respond(DEPLOY_PATH, "", None, 1)
    assert b"/demo.css?release=1" in read("/alps/", site)
    forms.respond(DEPLOY_PATH, "", "", 1)
    assert b"/demo.css?release=2" in read("/alps/", site)
    assert read("/sitemap.xml", site) == read("/sitemap.xml")


def test_a_port_in_use_is_reported_and_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, said = ClusterLocation("demo", tmp_path), list[str]()
    with socket.create_server(("127.0.0.1", 0)) as other, location.locked():
        monkeypatch.setattr(demo_cluster, "DASHBOARD_PORT", port := other.getsockname()[1])
        # A probe of the default ports would take them from other programs for a moment.
        prefer = cluster_port_assignment.prefer_port
        monkeypatch.setattr(
            cluster_port_assignment, "prefer_port", lambda n: prefer(n) if n == port else n
        )
        demo = demo_cluster.Demo.plan(location, said.append, has_auto_ports=False)
    assert f"port {port} is in use, so the demo uses {demo.dashboard_port} instead" in said


def test_simulated_visitors_never_get_another_origin(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["test", "start", "--demo", "--origin", "http://127.0.0.1:1"]) == 2
    assert "without simulated visitors" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text",
    [
        '[origin]\nurl = "{other}"',
        '{site}[[site]]\nhosts = ["localhost"]\norigins = ["{other}"]',
        '{site}shield = ["{other}"]',
        '{site}[[site.route]]\npath = ["/alps/*"]\norigins = ["{other}"]',
        '{site}[[site.forward_auth]]\nurl = "{other}/check"',
    ],
)
def test_a_node_of_the_demo_rejects_every_other_server(tmp_path: Path, text: str) -> None:
    location = ClusterLocation("demo", tmp_path)
    with location.locked():
        state = demo_cluster.Demo.plan(location, print, has_auto_ports=True).cluster.state
    assert demo_cluster.is_demo(state)
    flags = dict(each.split("=") for each in state.nodes[0].command if "cluster.name=" in each)
    flags["node.data_dir"] = str(tmp_path)
    loaded = load_config(flags, {}, directory=location.directory)
    site = f'[[site]]\nhosts = ["*"]\norigins = ["{state.origin_url}"]\n'
    loaded.with_shared(SharedText("revision 2", site, tmp_path, {}))
    text = text.format(site=site, other="http://127.0.0.1:1")
    with pytest.raises(ConfigError) as raised:
        loaded.with_shared(SharedText("revision 3", text, tmp_path, {}))
    assert "simulated visitors" in str(raised.value.faults)


def test_the_demo_keeps_a_test_cluster_whose_nodes_are_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(demo_cluster.Demo, "start", lambda _: pytest.fail("the demo started"))
    location = ClusterLocation("default")
    with location.locked():
        (cluster := LocalCluster.plan(location, count=1, has_auto_ports=True)).save()
    assert main(["test", "start", "--demo", "--auto-ports"]) != 0
    assert "already exists" in capsys.readouterr().err
    assert location.load() == cluster.state


def test_cleanup_after_a_crash_keeps_the_lock(tmp_path: Path) -> None:
    location = ClusterLocation("demo", tmp_path)
    with location.locked():
        demo_cluster.Demo.plan(location, print, has_auto_ports=True).cluster.save()
        remove_leftovers(location)
        assert not location.exists()
        with pytest.raises(LocalClusterError, match="locked"), location.locked():
            pass
