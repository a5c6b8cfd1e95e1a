"""Routes and sites without origins in the configuration, in rollouts and in a cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cli.local.doctor_checks import check_origins
from neuro.config import Config, load_config
from neuro.config.revision import Revision, find_referenced_files
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.edge.sites.site_table import EAGER_SITES_MAX
from neuro.engine.settings import EdgeSettings, SiteSettings
from neuro.errors import ConfigError
from neuro.features.rollout.canary_cache_isolation import changes_origin_requests
from neuro.features.rollout.dry_run import RequestSummary, replay
from neuro.server.edge_settings import EdgeSettingsBuilder
from tests.support.edge import run_edge
from tests.support.peer_cluster import run_cluster
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.support.revisions import (
    HOST,
    get_page,
    push_config,
    read_history,
    revision_cluster,
    start_with_revision,
    wait_for_revision,
)

HOSTS = '[[site]]\nhosts = ["site.test"]\n'
SITE = f'{HOSTS}origins = ["http://127.0.0.1:1"]\n'
ROUTE = '[[site.route]]\npath = ["/api/*"]\norigins = ["http://127.0.0.1:2"]\n'
REDIRECT = '[[site.redirect]]\npath = "/old"\nto = "/new"\n'
PAGE = build_response(b"routed", b"Cache-Control: max-age=600")


def load(text: str) -> Config:
    loaded = load_config({"--data": "/nowhere"}, {})
    return (
        loaded.with_shared(Revision(text).to_shared_text(Path("/nowhere"), "text"))
        .require_dependencies()
        .config
    )


def make(text: str) -> EdgeSettings:
    return EdgeSettingsBuilder("node").make(load(text))


def make_site(text: str) -> SiteSettings:
    return make(text).sites[0]


def route_to(origin: RecordingOrigin) -> str:
    return ROUTE.replace("http://127.0.0.1:2", origin.url) + 'base_path = "/v2"\n'


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (HOSTS, "site[1].origins: the site has nothing to serve"),
        (f'{HOSTS}origin_host = "a.test"\n{ROUTE}', "site[1].origin_host: applies only to"),
        (f'{HOSTS}shield = ["http://a.test"]\n{ROUTE}', "site[1].shield: applies only to"),
        (f'{HOSTS}health.path = "/"\n{ROUTE}', "site[1].health: applies only to"),
        (f'{HOSTS}timeouts.total = "1s"\n{REDIRECT}', "site[1].timeouts: applies only to"),
        (f"{SITE}[[site.route]]\n", "route[1].origins: no origin is listed"),
        (f'{SITE}{ROUTE}cookies = ["beta"]\n', "add `cache = false`"),
        (f'{SITE}{ROUTE}methods = ["POST"]\n', "add `cache = false`"),
        (f'{SITE}{ROUTE}pass_host = true\norigin_host = "a.test"\n', "cannot be combined"),
        (f'{SITE}{ROUTE}tls_ca_file = "missing.pem"\n', "file not found"),
        *(
            (f'{SITE}{ROUTE}base_path = "{path}"\n', "route[1].base_path")
            for path in ("a", "/", "/a/", "//a", "/a/../b", "/..", "/a?b", "/$1", "/a b", "/a\\n")
        ),
    ],
)
def test_invalid_configuration_is_rejected(text: str, error: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load(text)
    assert error in "\n".join(raised.value.faults)


def test_routes_alone_apply_to_the_origin_option() -> None:
    (site,) = load(f'[origin]\nurl = "http://127.0.0.1:1"\n{ROUTE}').sites
    assert (site.hosts, len(site.origins), len(site.route)) == (("*",), 1, 1)
    assert len(load(f'[origin]\nurl = "http://127.0.0.1:1"\n{HOSTS}{REDIRECT}').sites) == 2


def test_route_inherits_only_timeouts_and_retries() -> None:
    site = make_site(
        f'{SITE}origin_host = "own.test"\nshield = ["http://127.0.0.1:3"]\nhealth.path = "/"\n'
        'timeouts = { connect = "1s", first_byte = "2s" }\n'
        "retry = { attempts_max = 5, statuses = [503] }\n"
        f'{ROUTE}timeouts.first_byte = "3s"\nretry.attempts_max = 0\n'
    )
    (route,) = site.routes
    (member,) = route.members
    assert (member.origin.timeouts.connect_ms, member.origin.timeouts.first_byte_ms) == (1000, 3000)
    assert route.retries_max == 0
    assert any(low <= 503 <= high for low, high in route.retry.statuses or ())
    assert (member.origin.host_header, route.health) == (None, None)


@pytest.mark.parametrize(
    ("changed", "keeps_digest"),
    [
        (ROUTE.replace(":2", ":3"), True),
        (f'{ROUTE}timeouts.total = "1s"\n', True),
        (ROUTE.replace("/api", "/other"), False),
        (f'{ROUTE}base_path = "/v2"\n', False),
        (f'{ROUTE}origin_host = "a.test"\n', False),
        ("", False),
    ],
)
def test_digest_covers_the_request_but_not_the_servers(changed: str, keeps_digest: bool) -> None:
    old, new = make_site(SITE + ROUTE), make_site(SITE + changed)
    assert old.rules is not None and new.rules is not None
    assert (digest_rules(old, old.rules) == digest_rules(new, new.rules)) == keeps_digest
    assert changes_origin_requests(old, new)


def test_revision_bundles_the_ca_file_of_a_route() -> None:
    assert find_referenced_files(f'{SITE}{ROUTE}tls_ca_file = "ca.pem"\n') == {"ca.pem": False}


def test_dry_run_reports_other_origin_and_missing_route() -> None:
    seen = [RequestSummary("misses", b"GET", b"http", b"site.test", at) for at in (b"/api/a", b"/")]
    changes = replay(seen, make(SITE), make(HOSTS + ROUTE))
    assert [(text, count) for _, text, count, *_ in changes if text] == [
        ("would go to a different origin because of `[[site.route]]`", 1),
        ("would be rejected with status 404 by `[[site]]`", 1),
    ]


def test_doctor_checks_the_origins_of_routes() -> None:
    assert [each.level for each in check_origins(load(HOSTS + ROUTE))] == ["fail"]
    assert not list(check_origins(load(HOSTS + REDIRECT)))


async def test_site_without_origins_does_not_share_rules_with_others() -> None:
    with RecordingOrigin() as origin:
        served = f'{HOSTS}origins = ["{origin.url}"]\n{REDIRECT}'
        others = (f'[[site]]\nhosts = ["{n}.test"]\n{REDIRECT}' for n in range(EAGER_SITES_MAX + 1))
        async with run_edge(None) as edge:
            await edge.service.reload(make("".join(others) + served))
            assert (await edge.get(b"/a")).body == b"origin: /a"


async def test_prefetch_follows_route() -> None:
    with RecordingOrigin() as origin:
        origin.responses[b"/v2/api/a"] = PAGE
        async with run_edge(None) as edge:
            await edge.service.reload(make(HOSTS + route_to(origin)))
            fetcher = edge.service.freshness.fetcher
            assert fetcher.find_public_site(b"http://site.test/unrouted") is None
            assert fetcher.find_public_site(b"http://site.test/api/a") is not None
            prefetch = fetcher.fetch(b"http://site.test/api/a")
            assert prefetch is not None
            await prefetch
            assert (await edge.get(b"/api/a")).body == b"routed"
        assert [each.get(b"neurocache-purpose") for each in origin.requests] == [b"prefetch"]


async def test_peer_follows_route_to_its_own_origin() -> None:
    with RecordingOrigin() as near, RecordingOrigin() as far:
        near.responses[b"/v2/api/a"] = PAGE
        async with run_cluster(run_edge, near.url, count=2) as cluster:
            owner, other = cluster.ranked(b"/api/a")
            await owner.edge.service.reload(make(SITE + route_to(near)))
            await other.edge.service.reload(replace(make(SITE + route_to(far)), cdn_id="other"))
            assert (await other.edge.get(b"/api/a")).body == b"routed"
        assert (len(near.requests), len(far.requests)) == (1, 0)


@pytest.mark.slow
def test_cluster_rolls_out_a_route(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    hosts = f'[[site]]\nhosts = ["{HOST}"]\n'
    with revision_cluster(tmp_path, 3) as group, RecordingOrigin() as origin:
        start_with_revision(group, hosts + REDIRECT)
        assert {get_page(group, node, "/api/a")[0] for node in group.nodes} == {404}
        assert push_config(group, 1, hosts + ROUTE) != exit_codes.OK
        assert "new origin is unreachable" in "".join(capsys.readouterr())
        assert push_config(group, 1, hosts + route_to(origin), "--canary", "0s") == exit_codes.OK
        wait_for_revision(group, max(node["revision"] for node in read_history(group, 1)["nodes"]))
        assert {get_page(group, node, "/api/a") for node in group.nodes} == {
            (200, "origin: /v2/api/a")
        }
