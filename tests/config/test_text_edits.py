"""Tests of site edits and of extracting the shared sections. `tomllib` is the oracle."""

from __future__ import annotations

import json
import tomllib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.config.shared_sections import digest_settings, extract_shared
from neuro.config.site_edits import add_site, read_site, replace_site
from neuro.config.sites.recipes import RECIPES
from neuro.errors import ConfigError

SHOP = """\
# The shop.
[[site]]
hosts = ["Shop.test"]  # Since 2020.
origins = ["http://a"]

# Prices change.
[[site.ttl]]
ttl = "1m"  # Short.

# The cart.
[[site.bypass]]
path = ["/cart"]

"""
REST = """\
[cache]
default_ttl = "1s"

# The blog.
[[site]]
hosts = ["*"]
respond = [{ body = '''
[[site]]
hosts = ["shop.test"]
# ''' }]
"""


def edit(**changes: Any) -> str:
    table = (read_site(SHOP + REST, "shop.test") or {}) | changes
    table = {key: value for key, value in table.items() if value is not None}
    text = replace_site(SHOP + REST, "shop.test", table)
    assert tomllib.loads(text)["site"][0] == table and text.endswith(REST)
    return text.removesuffix(REST)


def test_edit_changes_only_the_value() -> None:
    assert edit() == SHOP
    assert edit(ttl=[{"ttl": "2m"}]) == SHOP.replace("1m", "2m")


@pytest.mark.parametrize(
    "changes",
    [
        {"recipe": "php", "key": {"ignored_cookies": ["theme"]}},
        {"ttl": [{"ttl": "5s", "unless": {"path": ["/a"]}}, {"ttl": "1m"}, {"ttl": "9s"}]},
        {"ttl": [{"ttl": "1m", "mode": "cap"}]},
        {"origins": [{"url": "http://b", "weight": 2}, "http://a"]},
        {"name": 'a"\n[node]\nid = 2', "x]\n[y": 1},
        {"ttl": None},
    ],
)
def test_comments_stay_with_their_rules(changes: dict[str, Any]) -> None:
    text = edit(**changes)
    assert text.startswith('# The shop.\n[[site]]\nhosts = ["Shop.test"]  # Since 2020.\n')
    assert "# The cart.\n[[site.bypass]]" in text
    if changes.get("ttl", True):
        assert '# Prices change.\n[[site.ttl]]\nttl = "1m"  # Short.' in text
    else:
        assert "Prices" not in text


@pytest.mark.slow
@pytest.mark.parametrize("name", RECIPES)
def test_any_site_can_be_edited_into_another(name: str) -> None:
    one, other = (f'[[site]]\nhosts = ["a"]\n{RECIPES[each].rules}' for each in (name, "mastodon"))
    for old, new in ((one, other), (other, one)):
        table = read_site(new, "a") or {}
        assert tomllib.loads(replace_site(old, "a", table)) == tomllib.loads(new)
        assert tomllib.loads(add_site("", table)) == tomllib.loads(new)


def test_removal_keeps_other_sections_and_sites() -> None:
    assert replace_site(SHOP + REST, "shop.test", None) == REST
    assert replace_site(SHOP + REST, "default", None) == SHOP + REST.partition("# The blog")[0]


def test_rules_without_a_site_stay_with_the_default_site() -> None:
    sites = tomllib.loads(add_site("[site.key]\ndevice = true", {"hosts": ["a"]}))["site"]
    assert sites == [{"name": "default", "key": {"device": True}}, {"hosts": ["a"]}]


def test_null_and_inline_sites_are_rejected() -> None:
    with pytest.raises(ConfigError, match=r"site.ttl\[1\].ttl: expected a value"):
        add_site("", {"ttl": [{"ttl": None}]})
    with pytest.raises(ConfigError, match="cannot edit"):
        add_site('site = [{ hosts = ["a"] }]', {})


@pytest.mark.parametrize(
    ("text", "shared"),
    [
        (f"# Mine.\n[node]\nid = 2\n{SHOP}[log]\naccess = true\n{REST}", SHOP + REST),
        (f"{SHOP}[admin]\nnames = [\n'a',\n]\n{SHOP}", SHOP + SHOP),
        ("log.access = true\nhttps.redirect = true\n", "https.redirect = true\n"),
        ("[cache]\nobject_bytes_max = 1\n[typo]\na = 1", "[cache]\n[typo]\na = 1"),
        ("cache = { object_bytes_max = 1, a = 2 }", "[cache]\na = 2\n"),
    ],
)
def test_node_settings_are_removed(text: str, shared: str) -> None:
    assert extract_shared(text)[0] == shared


def test_digest_ignores_comments_and_empty_sections_but_not_strings() -> None:
    assert digest_settings("[origin]\n# url = ''\n\n[https]\n") == ""
    assert digest_settings(f"[https]\n# New.\n{SHOP}") == digest_settings(SHOP)
    assert digest_settings(REST.replace("# '''", "# a'''")) != digest_settings(REST)


TEXTS = st.text(max_size=3) | st.sampled_from(
    ['"' * 3, "'" * 3, "\n[[site]]\n", "# a", "\\", "\x1b", "\x7f", "\u2028", "a.b", "]"]
)
VALUES = st.recursive(
    TEXTS | st.booleans() | st.integers(0, 2),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=3,
)
RULES = st.dictionaries(st.sampled_from(["ttl", "path", "set"]), VALUES, max_size=2)
CHANGES = st.dictionaries(
    st.sampled_from(["origins", "ttl", "key", "respond", "route"]),
    st.none() | VALUES | RULES | st.lists(RULES, max_size=3),
    max_size=3,
)
LAYOUTS = [
    "",
    "key.path = [1]\nrespond = [\n  # One.\n  { ttl = 1 },\n  { set.a = 2 },\n]\nkey.ttl = 1\n",
    "[[site.ttl]]\nttl = 1\n[site.key]\n# Two.\n[[site.ttl]]\n[site.ttl.set]\na = 1\n",
    '  [[ site.respond ]]  # Three.\n  path = """\n# Four.\n[[site]]\n""""\n',
    "[site.key.set]\na = 1\n[policy]\ngoal = 1\n[[site.route]]\n",
]


@settings(max_examples=60)
@given(st.sampled_from(LAYOUTS), st.sampled_from(["\n", "\r\n"]), st.lists(CHANGES, max_size=2))
@pytest.mark.slow
def test_random_edits_change_nothing_else(
    layout: str, newline: str, edits: list[dict[str, Any]]
) -> None:
    kept = '# Kept.\n[[site.bypass]]\npath = ["/a"]  # Also kept.\n'
    own = f'# Mine.\n[[site]]\nhosts = ["a"]\n{layout}{kept}\n'
    before, own, after = (each.replace("\n", newline) for each in (SHOP, own, REST))
    expected = tomllib.loads(text := before + own + after)
    for changes in edits:
        merged = expected["site"][1] | changes
        table = expected["site"][1] = {k: v for k, v in merged.items() if v is not None}
        text = replace_site(text, "a", table)
        assert json.dumps(tomllib.loads(text), sort_keys=True) == json.dumps(
            expected, sort_keys=True
        )
        assert text.startswith(f"{before}# Mine.") and text.endswith(after)
        assert kept in text.replace("\r", "")
        assert tomllib.loads(add_site(before, table))["site"][1] == table
    del expected["site"][1]
    assert tomllib.loads(replace_site(text, "a", None)) == expected
