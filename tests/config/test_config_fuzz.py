"""Fuzz test: any configuration either loads or is rejected with error messages."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from neuro.config import load_config
from neuro.config.option_declaration import keys_of, subtables_of
from neuro.config.sites.access import SignedConfig, SigningKey
from neuro.config.sites.schema import SiteConfig
from neuro.config.toml_table import TableReader
from neuro.edge.sites import signed_urls as rules_signed
from neuro.edge.sites.host_routing import encode_sites
from neuro.edge.sites.rule_table import RuleTable
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.internal_request_info import RequestInfo
from neuro.errors import ConfigError
from neuro.native import Engine
from tests.engine.engine_driver import EngineDriver
from tests.support.repository import ROOT

EXAMPLE = ROOT / "packaging" / "examples" / "sites.toml"

SCALARS = st.one_of(
    st.booleans(),
    st.integers(-5, 1 << 40),
    st.floats(allow_nan=False),
    st.sampled_from(
        ["", "*", "/a*", "a.b", "10s", "1/s", "http://o", "4xx", "10.0.0.0/8", "\0", "é"]
    ),
    st.text(max_size=12),
)


def tables(table_type: type, depth: int = 0) -> st.SearchStrategy[dict[str, object]]:
    """Return a strategy for tables with the schema's keys and arbitrary values."""
    values = st.one_of(SCALARS, st.lists(SCALARS, max_size=3), st.dictionaries(st.text(), SCALARS))
    optional: dict[str, st.SearchStrategy[object]] = dict.fromkeys(keys_of(table_type), values)
    if depth < 2:
        for name, (inner, is_array) in subtables_of(table_type).items():
            one = tables(inner, depth + 1)
            optional[name] = st.lists(one, max_size=2) if is_array else one
    return st.fixed_dictionaries({}, optional=optional)


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    with EngineDriver() as driver:
        yield driver.engine


@pytest.mark.slow
@settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))
@given(tables(SiteConfig))
@example({"key": {"scheme": False}})
def test_site_loads_or_is_rejected_with_error_locations(
    engine: Engine, table: dict[str, object]
) -> None:
    table = {"hosts": ["a.test"], "origins": ["http://o"], **table}
    reader = TableReader(lambda *path: "f:" + ".".join(path), Path("/nowhere").joinpath)
    site = reader.read(SiteConfig, table, "site", "0")
    assert (site is None) == bool(reader.errors)
    assert all(fault.startswith("f:") and ": " in fault for fault in reader.errors)
    if site is not None:
        # This raises if the table is malformed.
        engine.set_sites(encode_sites([SiteRules(site)]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [range(200), range(200, 400)], ids=str)
def test_a_corrupt_example_is_read_or_rejected(seed: range, tmp_path: Path) -> None:
    text = EXAMPLE.read_text()
    file = tmp_path / "sites.toml"
    for number in seed:
        chance = random.Random(number)
        damaged = list(text)
        for _ in range(chance.randint(1, 6)):
            at = chance.randrange(len(damaged))
            damaged[at : at + chance.randint(0, 3)] = chance.choices('"[]{}=.*\n\0aé1,', k=2)
        file.write_text("".join(damaged))
        try:
            load_config({}, {}, config_file=file, directory=tmp_path)
        except ConfigError as error:
            assert error.faults, f"repeat with seed {number}"


SECRET = b"0123456789abcdef"


@pytest.fixture(scope="module")
def signed_site(tmp_path_factory: pytest.TempPathFactory) -> RuleTable:
    file = tmp_path_factory.mktemp("signed") / "key"
    file.write_bytes(SECRET)
    signed = SignedConfig(paths=("/*",), key=(SigningKey(id="k", file=file),))
    return SiteRules(SiteConfig(hosts=("*",), signed=signed)).table


@settings(max_examples=300, deadline=None)
@given(at=st.integers(0, 200), noise=st.binary(min_size=1, max_size=2))
def test_no_change_of_a_signed_url_is_accepted(
    signed_site: RuleTable, at: int, noise: bytes
) -> None:
    signed = rules_signed.sign(SECRET, "k", b"a.test", b"/clip/a?q=1", 1 << 33, prefix=b"/clip/")
    at %= len(signed)
    changed = signed[:at] + noise + signed[at + len(noise) :]
    request = RequestInfo(
        method=b"GET", target=changed, authority=b"a.test", key=b"", client_address=""
    )
    if signed_site.evaluate(request, ()).response is None:
        # Only the part that the prefix does not cover may differ: the rest of the path, and the
        # query.
        assert changed.startswith(b"/clip/")
        assert changed.partition(b"&nc_expires")[2] == signed.partition(b"&nc_expires")[2]
