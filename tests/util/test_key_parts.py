"""The parser of cache keys accepts any key, and is the only one."""

import re

import pytest

from neuro.util.key_parts import split_key
from tests.support.repository import ROOT

AD_HOC = re.compile(
    r"""(index|find|partition|split)\(b?"://"|len\((b?"https?://"|SITE_PREFIX)\)"""
    r"""|split\(b?"/", 3\)|split\(b?"/"\)\[[23]|removeprefix\(SITE_PREFIX"""
)
OTHER_URLS = {
    "neuro/server/admin/security_middleware.py",  # The Origin header.
    "neuro/config/validation.py",  # Settings.
    "neuro/config/value_types.py",
    "neuro/engine/cache/purge_rule.py",  # URLs as an operator types them.
    "neuro/edge/parsing/html_references.py",  # Links.
}


@pytest.mark.parametrize(
    ("key", "parts"),
    [
        ("https://a.test:81/b?c=http://d/", ("https", "a.test:81", "/b?c=http://d/")),
        ("http:///about", ("http", "", "/about")),
        ("http:///", ("http", "", "/")),
        ("http://a/#", ("http", "a", "/#")),
        ("http://[::1]//b\n", ("http", "[::1]", "//b\n")),
        ("http://a", ("http", "a", "")),
        ("cache:/http://a/b", ("", "", "cache:/http://a/b")),
        ("", ("", "", "")),
    ],
)
def test_any_key_is_split(key: str, parts: tuple[str, ...]) -> None:
    found = split_key(key)
    assert (found[1:], found.base + found.target) == (parts, key)
    assert list(split_key(key.encode())) == [each.encode() for each in found]


@pytest.mark.slow
def test_no_other_module_of_a_node_splits_keys() -> None:
    files = [*ROOT.glob("neuro/**/*.py"), *ROOT.glob("_core/**/*.p[xy][ix]")]
    names = {str(file.relative_to(ROOT)) for file in files if AD_HOC.search(file.read_text())}
    assert {name for name in names if not name.startswith("neuro/cli/")} <= OTHER_URLS
