"""A node in front of the stand-in S3 server, and the configuration of buckets."""

from __future__ import annotations

import subprocess
from typing import TYPE_CHECKING

import pytest

from neuro.abi import calls, records
from neuro.cli.local.doctor_checks import check_buckets
from neuro.config import Config, load_config
from neuro.config.revision import find_referenced_files
from neuro.config.sites.bucket import read_credentials
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.errors import ConfigError
from neuro.server.edge_settings import make_edge_settings
from tests.applications.buckets.checks import (
    BucketChecks,
    BucketSite,
    open_site,
    write_config,
    write_credentials,
)
from tests.applications.buckets.stand_in import SECRET, StandIn, run_stand_in
from tests.support.node_process import running_origin, served, wait_until
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

URL = "http://s3.test"


@pytest.fixture(scope="module")
def server() -> Iterator[StandIn]:
    with run_stand_in() as running:
        yield running


@pytest.fixture(scope="module")
def site(server: StandIn, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BucketSite]:
    url = f"http://127.0.0.1:{server.server_port}"
    with open_site(tmp_path_factory.mktemp("bucket"), url, server.put, SOURCES) as opened:
        yield opened


def load(file: Path, secret: str = SECRET) -> Config:
    write_credentials(file.with_name("credentials"), secret=secret)
    return load_config({}, {}, config_file=file).config


class TestStandIn(BucketChecks):
    """The checks that real servers pass too."""


@pytest.mark.slow
def test_only_routes_to_a_bucket_ignore_session_cookies(server: StandIn, tmp_path: Path) -> None:
    url = f"http://127.0.0.1:{server.server_port}"
    write_credentials(tmp_path / "credentials")
    with running_origin() as api:
        rules = f"""name = "site"
        [[site.route]]
        path = ["/api/*"]
        origins = ["{api.url}"]
        [[site.route]]
        path = ["/media/*"]
        origins = ["{url}"]
        bucket = {{ name = "site", credentials_file = "credentials" }}
        [[site.ttl]]
        ttl = "1h"
        mode = "override"
        """
        with served(tmp_path, "--config", str(write_config(tmp_path, url, rules))) as node:
            site = BucketSite(node, tmp_path, url, server.put)
            for path, is_shared in (("/page", True), ("/media/a", True), ("/api/me", False)):
                server.put(f"site{path}", b"public", "")
                site.get(path, cookie="sid=1")
                assert ("; hit" in str(site.get(path, cookie="sid=2").headers)) == is_shared


def test_bucket_gets_no_query_or_client_headers(site: BucketSite, server: StandIn) -> None:
    site.get("/bypass/a.txt?acl", cookie="a=b", x_amz_acl="public-read")
    signed = {"host", "x-amz-date", "x-amz-content-sha256", "authorization"}
    assert server.requests[-1] == ("/site/www/bypass/a.txt", signed)


@pytest.mark.parametrize(
    ("status", "code"),
    [
        (403, "AccessDenied"),
        (404, "NoSuchBucket"),
        (301, "PermanentRedirect"),
        (400, "x" * 300_000),
    ],
    ids=["denied", "no-bucket", "redirect", "long"],
)
def test_bucket_error_is_an_origin_failure(
    site: BucketSite, server: StandIn, status: int, code: str
) -> None:
    server.errors = [(status, code)]
    response = site.get(f"/error-{status}")
    assert (response.status, code in str(response)) == (502, False)
    assert site.read_metric(r"origin_errors_total\S*upstream_bucket") > 0
    if status == 403:
        wait_until(lambda: "403 AccessDenied; without" in str(site.node.log()), "the log line")


def test_server_error_is_retried(site: BucketSite, server: StandIn) -> None:
    server.errors = [(503, "SlowDown")]
    assert site.get("/?retried").body == b"index.html"


def test_stale_object_is_served_after_a_bucket_error(site: BucketSite, server: StandIn) -> None:
    site.put("site/www/stale.txt", b"stale", "max-age=0, stale-if-error=3600")
    site.get("/stale.txt")
    server.errors = [(400, "ExpiredToken")]
    assert (site.get("/stale.txt").body, server.errors) == (b"stale", [])


@pytest.mark.slow
def test_client_can_neither_open_the_breaker_nor_keep_it_closed(tmp_path: Path) -> None:
    keys = 'name = "a"\n[site.breaker]\nfailures = 2\nopen = "1h"'
    write_credentials(tmp_path / "credentials")
    with run_stand_in() as server:
        url = f"http://127.0.0.1:{server.server_port}"
        with served(tmp_path, "--config", str(write_config(tmp_path, url, keys))) as node:
            site = BucketSite(node, tmp_path, url, server.put)
            server.errors = [(404, "NoSuchBucket"), (400, "InvalidURI"), (404, "NoSuchBucket")]
            assert [site.get(path).status for path in ("/first", "/invalid")] == [502, 502]
            assert site.get("/long", range="x" * 32_500, authorization="x").status == 502
            for _ in range(3):
                assert (site.get("/%ff").status, site.get("/", "POST").status) == (404, 405)
            assert site.read_metric("origin_breaker_opens") == 0
            assert site.get("/second").status == 502
            assert site.read_metric("origin_breaker_opens") == 1


def test_explain_shows_the_object_key(site: BucketSite) -> None:
    arguments = ("explain", "-v", "http://route.test/media/docs/", "--admin", str(site.node.admin))
    output = subprocess.check_output([*SOURCES, "ctl", *arguments], cwd=site.directory, text=True)
    assert "bucket  signed request for the object www/docs/index.html in site" in output


@pytest.mark.slow
def test_pushed_credentials_sign_requests_and_health_checks(tmp_path: Path) -> None:
    (tmp_path / "operator").mkdir()
    with run_stand_in() as server, served(tmp_path) as node:
        server.put("site/a", b"a", "no-store")
        keys = 'name = "site"\n[site.health]\npath = "/up.txt"'
        file = write_config(tmp_path / "operator", f"http://127.0.0.1:{server.server_port}", keys)
        for server.key_id in ("first", "second"):
            write_credentials(file.with_name("credentials"), server.key_id)
            arguments = (
                "push",
                str(file),
                "--canary",
                "1s",
                "--admin",
                str(node.admin),
                "--timeout=60s",
            )
            output = subprocess.check_output([*SOURCES, "ctl", "config", *arguments], cwd=tmp_path)
            file.with_name("credentials").unlink()
            wait_until(lambda: node.get("/a")[0] == 200, "the pushed key is used")
            assert SECRET not in output.decode() + node.log_file.read_text()
        wait_until(lambda: "/site/up.txt" in dict(server.requests), "a health check")


@pytest.mark.parametrize(
    ("error", "skew_s", "expected"),
    [
        ((404, "NoSuchKey"), 0, "accepts signed requests"),
        ((403, "InvalidAccessKeyId"), 0, "unknown access key ID"),
        ((301, "PermanentRedirect"), 0, "wrong region"),
        ((403, "RequestTimeTooSkewed"), 3_600, "the clock differs"),
        ((404, "not S3"), 0, "unexpected response (404)"),
    ],
)
def test_doctor_names_the_cause(
    tmp_path: Path, error: tuple[int, str], skew_s: int, expected: str
) -> None:
    with run_stand_in() as server:
        server.errors, server.skew_s = [error], skew_s
        (result,) = check_buckets(
            load(write_config(tmp_path, f"http://127.0.0.1:{server.server_port}"))
        )
    assert expected in result.text


def test_signature_equals_one_from_botocore() -> None:
    bucket = records.Bucket(b"s3.test", b"site", b"", b"auto", b"", b"", b"id", b"secret", b"token")
    head = calls.sign_s3_request(bucket, b"GET", b"a b+c", b"", 1_700_000_000)
    assert b"Signature=c12e24cc6f929401bc9915cdf575fb15e5d9007039700e2b906285c904d39171\r\n" in head


def test_credentials_are_distributed_as_secrets() -> None:
    text = '[[site]]\nbucket.credentials_file = "a"\n[[site.route]]\nbucket.credentials_file = "b"'
    assert find_referenced_files(text) == {"a": True, "b": True}


def test_rules_hash_depends_on_the_prefix_but_not_on_the_credentials(tmp_path: Path) -> None:
    def digest(prefix: str, secret: str) -> bytes:
        config = load(write_config(tmp_path, URL, f'name = "a"\nprefix = "{prefix}"'), secret)
        return digest_rules(make_edge_settings(config, "node").sites[0], config.sites[0])

    assert digest("a/", "old") == digest("a/", "new") != digest("b/", "new")


def test_requests_to_a_shield_are_not_signed(tmp_path: Path) -> None:
    file = write_config(tmp_path, URL)
    file.write_text(file.read_text().replace("origins", 'shield = ["http://shield.test"]\norigins'))
    origins = make_edge_settings(load(file), "node").sites[0].list_origins()
    assert {each.host: each.bucket.is_enabled for each in origins} == {
        "shield.test": False,
        "s3.test": True,
    }


@pytest.mark.parametrize(
    "line",
    [
        'prefix = "www"',
        'prefix = "../"',
        'fallback = "/a"',
        'index = "a\\nb"',
        "virtual_hosted = true",
    ],
)
def test_unsafe_setting_is_rejected(tmp_path: Path, line: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load(write_config(tmp_path, URL, f'name = "site"\n{line}'))
    assert line.partition(" ")[0] in str(raised.value.faults)


def test_credentials_file_has_exactly_one_key(tmp_path: Path) -> None:
    file = tmp_path / "credentials"
    text = f'AWS_ACCESS_KEY_ID=a\r\nAWS_SECRET_ACCESS_KEY="{SECRET}"\nAWS_SESSION_TOKEN=t=\n'
    file.write_text(text)
    assert [each.reveal() for each in read_credentials(file)] == ["a", SECRET, "t="]
    for invalid in (text * 2, SECRET):
        file.write_text(invalid)
        with pytest.raises(ConfigError, match="exactly once") as raised:
            read_credentials(file)
        assert SECRET not in str(raised.value)
