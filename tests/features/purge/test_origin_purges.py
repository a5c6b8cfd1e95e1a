"""Tests of the purges that a recipe accepts from its origin, and of the alerts about the others."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from neuro.edge.origins.resolver import look_up, unpack_addresses
from neuro.features.purge.rejections import SENDERS_MAX, SHOWN_MS, RejectedPurges, Sender
from tests.support import purge_client
from tests.support.node_process import request, served, wait_until

if TYPE_CHECKING:
    from pathlib import Path

SITES = """
edge.trusted_proxies = ["127.0.0.4"]
[[site]]
hosts = ["own.test"]
origins = ["http://192.0.2.2:1"]
recipe = "website"
checks.origin_percent = 0
[[site]]
hosts = ["plain.test"]
origins = ["http://192.0.2.2:1"]
[[site]]
hosts = ["named.test"]
origins = ["http://localhost:1"]
recipe = "ghost"
[[site]]
hosts = ["local.test"]
origins = ["http://127.0.0.2:1"]
recipe = "website"
"""
ORIGIN, PROXY, OUTSIDER = "192.0.2.2", "127.0.0.4", "127.0.0.3"
FROM_ORIGIN = {"X-Forwarded-For": ORIGIN}
"""Tests use only loopback, so a trusted proxy reports the origin's address."""
CASES: tuple[tuple[str, str, dict[str, str], int], ...] = (
    (PROXY, "own.test", FROM_ORIGIN, 200),
    (PROXY, "own.test", FROM_ORIGIN | {"NeuroCache-Purge": "prefix"}, 200),
    (PROXY, "own.test:8080", FROM_ORIGIN | {"NeuroCache-Purge": "host"}, 200),
    (PROXY, "own.test", FROM_ORIGIN | {"NeuroCache-Purge": "all"}, 403),
    (PROXY, "own.test", FROM_ORIGIN | {"NeuroCache-Purge": "tag", "Surrogate-Key": "a"}, 403),
    (PROXY, "own.test", FROM_ORIGIN | {"X-Purge-Regex": "a"}, 400),
    (PROXY, "plain.test", FROM_ORIGIN, 403),
    (PROXY, "named.test", FROM_ORIGIN, 403),
    (PROXY, "own.test", FROM_ORIGIN | {"Forwarded": "for=192.0.2.1"}, 403),
    (PROXY, "own.test", FROM_ORIGIN | {"Origin": "http://evil.example"}, 403),
    ("127.0.0.2", "local.test", {}, 403),
    (OUTSIDER, "own.test", FROM_ORIGIN, 403),
)
LOOPBACK_ORIGINS = (("127.0.0.1", "named.test"), ("127.0.0.2", "local.test"))


@pytest.mark.parametrize("is_allowed", [False, True])
def test_origin_on_loopback_purges_only_if_it_is_listed(tmp_path: Path, is_allowed: bool) -> None:
    (tmp_path / "neurocache.toml").write_text(SITES)
    options = ["--set=admin.purge_from=127.0.0.0/30"] if is_allowed else []
    with served(tmp_path, "--no-cluster", *options) as node:
        for client, host in LOOPBACK_ORIGINS:
            status, _, body = request(
                node.edge, "PURGE", "/", headers={"Host": host}, client=client
            )
            assert status == (200 if is_allowed else 403)
            if not is_allowed:
                assert b"on loopback" in body and f"purge_from={client}".encode() in body


def test_origin_purges_only_its_own_site_and_rejections_raise_alerts(tmp_path: Path) -> None:
    (tmp_path / "neurocache.toml").write_text(SITES)
    with served(tmp_path, "--no-cluster") as node:
        for client, host, headers, status in CASES:
            sent = headers | {"Host": host}
            assert request(node.edge, "PURGE", "/", headers=sent, client=client)[0] == status, sent

        def read_alerts(level: str) -> str:
            alerts = node.get_private_json("/api/v1/status")["alerts"]
            return "\n".join(alert["text"] for alert in alerts if alert["level"] == level)

        wait_until(lambda: OUTSIDER in read_alerts("notice"), "the last alert")
        warnings = read_alerts("warning")
        for text in ("`plain.test`", f"purge_from={ORIGIN}", "not tags", "x-purge-regex"):
            assert text in warnings
        assert "on loopback" in warnings
        assert OUTSIDER not in warnings and "`named.test`" not in warnings


def test_scanners_neither_keep_an_alert_active_nor_hide_one() -> None:
    now_ms = 0
    clock: Any = SimpleNamespace(monotonic_ms=lambda: now_ms)
    rejections, application = RejectedPurges(clock), Sender(ORIGIN, "a")
    for expected in (SENDERS_MAX, 0, 0):
        for number in range(100):
            rejections.record(Sender(f"192.0.2.{number}", "a"), 403, "fix", is_known=False)
        assert len(list(rejections.list_alerts())) == expected
        now_ms += SHOWN_MS
    rejections.record(application, 403, "fix", is_known=True)
    assert [level for level, *_ in rejections.list_alerts()] == ["warning"]
    rejections.forget(application, 403)
    assert not list(rejections.list_alerts())


def test_addresses_of_both_families_are_unpacked() -> None:
    addresses = ["192.0.2.1", "2001:db8::1"]
    assert unpack_addresses(b"".join(look_up(each, 80) for each in addresses)) == addresses


@pytest.mark.slow
def test_rejection_on_the_admin_api_raises_an_alert_until_a_purge_succeeds(tmp_path: Path) -> None:
    (token := tmp_path / "purge.token").write_text(purge_client.TOKEN)
    with served(tmp_path, f"--set=admin.purge_token_file={token}") as node:

        def send(**arguments: Any) -> str:
            purge_client.purge(node, **arguments)
            return str(node.get_private_json("/api/v1/status")["alerts"])

        assert "send a valid `Authorization" in send(token="wrong", all=True)
        assert "a purge" not in send(urls=["no-url"], dry_run=True)
        assert "`hots`" in send(hots=["site.test"])
        assert "a purge" not in send(hosts=["site.test"])
