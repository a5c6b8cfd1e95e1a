"""The conditions `countries` and `asns`."""

# ruff: noqa: ASYNC240 (the files are small)
from __future__ import annotations

import io
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

import maxminddb
import pytest

from neuro.errors import ConfigError
from neuro.native import GeoDatabase
from tests.edge.access.configured_edge import open_edge
from tests.support.edge import Edge, poll_until
from tests.support.explain import explain
from tests.support.geo_database import DATABASE
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import FRESH, read_site

FILES = 'node = { geo_file = "geo.mmdb", asn_file = "geo.mmdb" }'
ONLY_GERMANY = 'client = [{ unless = { countries = ["de"] } }]'


@pytest.fixture(autouse=True)
def database(tmp_path: Path, origin: ScriptedOrigin) -> Path:
    origin.gives(b"/", b"page", FRESH)
    (tmp_path / "geo.mmdb").write_bytes(DATABASE)
    return tmp_path / "geo.mmdb"


async def fetch_statuses(edge: Edge, *clients: bytes) -> list[int]:
    return [(await edge.get(b"/", b"X-Forwarded-For: " + client)).status for client in clients]


def widen_records(bits: int) -> bytes:
    """Return the database with records of 28 or 32 bits in place of 24."""
    end = 6 * maxminddb.Reader(io.BytesIO(DATABASE), maxminddb.MODE_FD).metadata().node_count
    layout = b"%b\0%b" if bits == 28 else b"\0%b\0%b"
    nodes = (layout % (DATABASE[at : at + 3], DATABASE[at + 3 : at + 6]) for at in range(0, end, 6))
    rest = DATABASE[end:].replace(b"record_size\xa1\x18", b"record_size\xa1%c" % bits)
    return b"".join(nodes) + rest


async def test_rules_apply_to_hits_by_country_and_asn(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = ONLY_GERMANY + '\nredirect = [{ path = "/", to = "/other", asns = [1, "AS64500"] }]'
    async with open_edge(tmp_path, origin.url, rules, FILES) as edge:
        clients = (b"81.0.0.1", b"::ffff:81.0.0.2", b"88.224.0.1", b"10.0.0.1", b"2a02::1")
        *statuses, redirect = await fetch_statuses(edge, *clients)
        assert (statuses, redirect // 100, origin.counts[b"/"]) == ([200, 200, 403, 403], 3, 1)


@pytest.mark.parametrize("bits", [24, 28, 32])
async def test_locations_equal_those_of_the_reference_reader(
    origin: ScriptedOrigin, database: Path, bits: int
) -> None:
    database.write_bytes(DATABASE if bits == 24 else widen_records(bits))
    reference: Any = maxminddb.Reader(io.BytesIO(database.read_bytes()), maxminddb.MODE_FD)
    for_dns = GeoDatabase(database.read_bytes())
    rules = 'client = [{ unless = { countries = ["AQ"], asns = [1] } }]'
    networks = ("8.8.8.0/24", "9.9.9.9/32", "81.0.0.0/12", "88.224.0.0/11", "2a02::/16")
    async with open_edge(database.parent, origin.url, rules, FILES) as edge:
        for network in map(ip_network, networks):
            for address in map(str, (network[0] - 1, network[0], network[-1], network[-1] + 1)):
                found, prefix_bits = reference.get_with_prefix_len(address)
                record = found or {}
                country = record.get("country", {}).get("iso_code", "unknown")
                asn = record.get("autonomous_system_number", "unknown")
                continent = record.get("continent", {}).get("code", "")
                location = (country.replace("unknown", ""), continent, prefix_bits)
                assert for_dns.find(ip_address(address).packed) == location
                report = explain(edge, b"/", b"X-Forwarded-For: " + address.encode())
                (rule,) = report["site"]["rules"]
                assert rule["note"] == f"client country {country}, client AS {asn}"


async def test_changed_file_is_loaded_unless_it_is_damaged(
    origin: ScriptedOrigin,
    database: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("neuro.edge.geo_databases.CHECK_INTERVAL_S", 0.02)
    async with open_edge(database.parent, origin.url, ONLY_GERMANY, FILES) as edge:
        database.write_bytes(DATABASE[:1_000])
        await poll_until(lambda: "cannot reload geoip database" in caplog.text)
        assert await fetch_statuses(edge, b"81.0.0.1", b"88.224.0.1") == [200, 403]
        database.write_bytes(DATABASE.replace(b"BTR", b"BDE"))
        line = b"X-Forwarded-For: 88.224.0.1"
        await poll_until(lambda: explain(edge, b"/", line)["decision"]["cache_status"] == "HIT")


@pytest.mark.parametrize(
    ("node", "content", "message"),
    [
        ("", DATABASE, "requires `node.geo_file`"),
        ('node.geo_file = "missing"', DATABASE, "cannot read"),
        (FILES, b"", "invalid file"),
        (FILES, DATABASE.replace(b"country", b"network"), "with data for `countries`"),
        (FILES, bytes(512) + DATABASE[512:], "invalid file"),
        (FILES, DATABASE[:3] + b"\xff" + DATABASE[4:], "invalid file"),
    ],
    ids=["unset", "missing", "empty", "other-data", "unwritten-block", "pointer-out-of-file"],
)
async def test_node_does_not_start_without_a_usable_database(
    origin: ScriptedOrigin, database: Path, node: str, content: bytes, message: str
) -> None:
    database.write_bytes(content)
    with pytest.raises(ConfigError) as raised:
        async with open_edge(database.parent, origin.url, ONLY_GERMANY, node):
            pass
    assert message in raised.value.faults[0]


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ('client = [{ countries = ["UK"] }]', "like `DE` or `GB`"),
        ("client = [{ asns = [4294967296] }]", "invalid AS number"),
        ('rewrite = [{ path = "/", to = "/de", countries = ["DE"] }]', "not in the cache key"),
        ('ttl = [{ ttl = "1m", unless = { asns = [1] } }]', "not in the cache key"),
    ],
)
def test_invalid_condition_is_rejected(rules: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read_site(rules)
