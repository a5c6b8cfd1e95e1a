"""Tests that two real nodes reject unreachable origins and evaluate only the changed sites."""

from __future__ import annotations

import itertools
import json
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from neuro.cli import exit_codes
from tests.support.cluster import Cluster
from tests.support.node_process import wait_until
from tests.support.ports import reserve_port
from tests.support.revisions import (
    HOST,
    call_config_api,
    get_page,
    push_config,
    read_history,
    revision_cluster,
    run_ctl_config,
    site_table,
    start_with_revision,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

NOISY = "noisy.test"
SERIALS = itertools.count()


def make_site(host: str, url: str) -> str:
    return f'[[site]]\nhosts = ["{host}"]\norigins = ["{url}"]\n'


@pytest.fixture(scope="module")
def group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with revision_cluster(tmp_path_factory.mktemp("canary"), 2) as group:
        down = make_site("down.test", f"http://127.0.0.1:{reserve_port()}")
        start_with_revision(
            group, down + site_table(group.origin, host=NOISY) + site_table(group.origin)
        )
        yield group


def read_text(group: Cluster) -> str:
    return str(call_config_api(group, 1, "revision")["text"])


@pytest.mark.slow
@pytest.mark.parametrize("words", [(), ("--dry-run",)])
@pytest.mark.parametrize("is_tls", [False, True])
def test_an_unreachable_new_origin_is_rejected(
    group: Cluster, capsys: pytest.CaptureFixture[str], words: tuple[str, ...], is_tls: bool
) -> None:
    plain_port = group.nodes[2].admin.port
    url = f"https://127.0.0.1:{plain_port}" if is_tls else f"http://127.0.0.1:{reserve_port()}"
    assert (
        push_config(group, 1, read_text(group) + make_site("new.test", url), *words)
        != exit_codes.OK
    )
    said = capsys.readouterr().err
    assert "new origin is unreachable" in said and url in said


@pytest.mark.slow
def test_an_origin_that_is_down_blocks_neither_a_forced_push_nor_a_rollback(tmp_path: Path) -> None:
    # A single member has no elections, which would leave the outcome of a command unknown.
    with revision_cluster(tmp_path, 1) as group:
        start_with_revision(group, make_site("down.test", f"http://127.0.0.1:{reserve_port()}"))
        text = read_text(group)
        assert (
            push_config(group, 1, text + "# An unrelated change.\n", "--dry-run") == exit_codes.OK
        )
        other = make_site("other.test", f"http://127.0.0.1:{reserve_port()}")
        assert push_config(group, 1, other, "--canary", "0s") == exit_codes.OK
        assert run_ctl_config(group, 1, "rollback") == exit_codes.OK
        assert read_text(group) == text


@pytest.mark.slow
def test_a_broken_site_is_rolled_back_while_another_site_has_more_errors(
    group: Cluster,
) -> None:
    def send_traffic() -> bool:
        for node in group.nodes:
            get_page(group, node, f"/p{next(SERIALS)}")
            for path in ("/wrong", "/crash") * 3:
                get_page(group, node, path, NOISY)
        return not read_history(group, 1)["next"]

    send_traffic()
    text = read_text(group) + '[[site.rewrite]]\npath = "/p*"\nto = "/crash"\n'
    call_config_api(group, 1, "push", json.dumps({"text": text, "canary_s": 3_600}).encode())
    wait_until(send_traffic, "the end of the canary phase")
    newest = read_history(group, 1)["revisions"][0]
    assert newest["state"] == "aborted"
    assert f"(site {HOST}, 5xx)" in newest["decision"]
