"""Site rules written as TOML, read by the same code as a configuration file."""

from __future__ import annotations

import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_loader import read_sites
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.sites.rule_table import Decision
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.internal_request_info import RequestInfo
from neuro.features.advice.fixes import MEDIAWIKI_DIRECTIVES, make_fix
from tests.support.edge import Edge

_HEAD = '[[site]]\nhosts = ["site.test"]\norigins = ["http://unused"]\n'


def read_site(text: str) -> SiteConfig:
    """Parse the tables of one site. Raise ValueError with the errors if they are rejected."""
    sites, errors = read_sites(tomllib.loads(_HEAD + text)["site"], lambda *_: "", Path)
    if errors:
        raise ValueError("\n".join(errors))
    return sites[0]


def evaluate_rules(rules: str, target: bytes, cookie: bytes = b"") -> Decision:
    """Evaluate the tables of one site for a GET request, without a node."""
    request = RequestInfo(
        method=b"GET", target=target, authority=b"site.test", key=b"", client_address="::1"
    )
    return SiteRules(read_site(rules)).table.evaluate(request, [(b"cookie", cookie)], is_miss=True)


async def reload_site(edge: Edge, text: str) -> None:
    """Replace the rules of a running edge's only site."""
    settings = edge.service.settings
    site = replace(settings.sites[0], rules=read_site(text))
    await edge.service.reload(replace(settings, sites=(site,)))


FRESH = b"Cache-Control: max-age=600"
TEXT = b"Content-Type: text/html"
MEDIAWIKI_WITH_RULE = "\n".join(
    ['recipe = "mediawiki"', *make_fix("override_ttl", [MEDIAWIKI_DIRECTIVES])["lines"]]
)
"""A wiki without `$wgUseCdn`, with the rule that the site test offers for it."""


def site(**rules: Any) -> SiteConfig:
    return SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), **rules)
