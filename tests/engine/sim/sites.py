"""The site configurations of the engine simulation, compiled by the product's own compiler."""

from __future__ import annotations

import datetime
import functools
import random
import tempfile
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from neuro.abi.encoding import encode
from neuro.abi.records import OpenedSite
from neuro.config.load import load_config
from neuro.edge.engine_fetches import build_fetch_settings
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.edge.sites.host_routing import encode_sites
from neuro.edge.sites.site_policy_builder import make_policy, make_rules
from neuro.edge.sites.stale_rules import StaleRules
from neuro.server.edge_settings import make_edge_settings

if TYPE_CHECKING:
    from neuro.edge.sites.site import Site

CONFIGURATION_COUNT = 16
SLICE_BYTES = (8 << 10, 8 << 10, 64 << 10)
"""Mostly below the minimum of the setting, so that small bodies have several slices."""
NODE_NAMES = (b"node-1", b"node-2")
SET_PLACEHOLDERS = (b"<set #0>", b"<set #1>", b"<set #2>")
"""zig/sim/python.zig replaces these with the addresses of its origin sets."""

TEMPLATE = """
[cache]
request_directives = {directives}

[[site]]
hosts = ["site.test"]
origins = ["http://a.test", "http://b.test"]
x_cache = true
predictive_delivery = true
compression = {{ encodings = ["zstd", "gzip"] }}
images = {{ path = ["*.png"], widths = [16], formats = ["webp"], timeout = "1s" }}
cors = {{ origins = ["https://app.test"] }}
limits = {{ client_in_flight_max = 1000 }}
request_buffering = [{{ mode = "{buffering}" }}]
route = [
  {{ cookies = ["preview=1"], origins = ["http://b.test"], cache = false }},
  {{ path = ["/routed/*"], origins = ["http://b.test"], base_path = "/base" }},
]
rewrite = [{{ path = "/old/*", to = "/new/$1" }}]
redirect = [{{ path = "/moved/*", to = "/a/$1", status = 301 }}]
access = [{{ path = ["/denied/*"], deny = ["192.0.2.0/24"] }}]
ttl = [{{ path = ["/ttl/*"], ttl = "1s", mode = "cap", stale_while_revalidate = "3s" }}]
stale = [{{ path = ["/stale/*"], outdated_max = "1/10" }}]
response_headers = [{{ set = {{ X-Added = "{added}" }} }}]
error_page = [{{ status = [403, 404, 502, 503], file = "{page}", replace_origin = {replaces} }}]

[site.cache]
profile = "{profile}"
object_bytes_max = "{object_bytes_max}"
set_cookie = "{set_cookie}"
variants_max = {variants_max}
"""
CHOICES = {
    "buffering": ("auto", "always", "off"),
    "directives": ("true", "false"),
    "added": ("short", "long" * 100),
    "page": ("small.html", "large.html"),
    "replaces": ("true", "false"),
    "profile": ("strict", "permissive"),
    "object_bytes_max": ("100KiB", "100KiB", "2MiB"),
    "set_cookie": ("no-store", "strip"),
    "variants_max": ("2", "32"),
}


@functools.cache
def encode_input() -> bytes:
    """Return what zig/sim.zig reads from its standard input. It is the same on every call."""
    return encode((_compile_sites(), _make_certificate()))


def _compile_sites() -> list[tuple[bytes, list[bytes]]]:
    """Return a list of `Configuration` (zig/sim/python.zig)."""
    generator = random.Random(0)
    compiled = []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "small.html").write_text("Sorry")
        (directory / "large.html").write_text("Sorry" * 4000)
        for _ in range(CONFIGURATION_COUNT):
            values = {key: generator.choice(options) for key, options in CHOICES.items()}
            (directory / "neurocache.toml").write_text(TEMPLATE.format_map(values))
            compiled.append(_compile_site(directory, generator.choice(SLICE_BYTES)))
    return compiled


def _make_certificate() -> tuple[bytes, bytes]:
    """Return a `Certificate` (zig/sim/fuzz/fuzzer.zig)."""
    key = Ed25519PrivateKey.from_private_bytes(bytes(32))
    name = x509.Name.from_rfc4514_string("CN=site.test")
    start = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, start, start)
    chain = builder.sign(key, None).public_bytes(Encoding.PEM)
    return chain, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _compile_site(directory: Path, slice_bytes: int) -> tuple[bytes, list[bytes]]:
    settings = make_edge_settings(load_config({}, {}, directory=directory).config, "node")
    (site_settings,) = settings.sites
    cache = site_settings.options.cache._replace(slice_bytes=slice_bytes)
    site_settings = replace(site_settings, options=site_settings.options._replace(cache=cache))
    rules = make_rules(site_settings)
    numbers = [int.from_bytes(text, "big") for text in SET_PLACEHOLDERS]
    sets = [SimpleNamespace(native=SimpleNamespace(number=number)) for number in numbers]
    fetch_settings: list[bytes] = []
    for name in NODE_NAMES:
        site = SimpleNamespace(
            rules=rules,
            policy=make_policy(site_settings, rules),
            origins=SimpleNamespace(sets=sets),
            rules_digest=digest_rules(site_settings, rules.config),
            has_adaptive_ttl=False,
            has_staleness_budget=True,
            stale_rules=StaleRules((), default_one_in=10),
            is_staleness_projected=False,
            has_checks=False,
            cdn_id=name,
        )
        built = build_fetch_settings(cast("Site", site), settings)._replace(
            tunnels_max=1000,  # The default depends on the host's descriptor limit.
            tunnel_idle_ms=30_000,  # Clients outwait a stream that has stalled.
        )
        fetch_settings.append(encode(OpenedSite(rules.hosts, built)))
    return encode_sites([rules], text_every=8), fetch_settings
