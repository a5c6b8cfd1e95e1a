"""A rule is found at its file and line, however its site is written."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from neuro.config import LoadedConfig, key_lines, load_config, rule_sources
from tests.config.flags import make_flags

if TYPE_CHECKING:
    from pathlib import Path

ORIGIN = "http://127.0.0.1:9000"
KEYS = f'hosts = ["b.test"]\norigins = ["{ORIGIN}"]\n'
FIRST = f'[[site]]\n{KEYS.replace("b.test", "a.test")}[[site.bypass]]\npath = ["/a"]\n'
SITE = f"{FIRST}[[site]]\n{KEYS}"
MARK = "# here"


def load(directory: Path, text: str, **flags: str) -> LoadedConfig:
    (directory / "neurocache.toml").write_text(text)
    given = make_flags(**flags)
    return load_config({"--data": str(directory), **given}, {}, directory=directory)


@pytest.mark.parametrize(
    ("text", "name", "index"),
    [
        (
            f"{SITE}[[site.bypass]]\nsigned_in = true\n[[site.bypass]] {MARK}\n",
            "[[site.bypass]]",
            1,
        ),
        (f'{SITE}[site.access] {MARK}\ndeny = ["::1"]\n', "[site.access]", 0),
        (f'{SITE}[[site.access]] {MARK}\ndeny = ["::1"]\n', "[[site.access]]", 0),
        (
            f'{SITE}access = {{ deny = ["::1"], unless = {{ path = ["/"] }} }} {MARK}\n',
            "[site.access]",
            0,
        ),
        (f'{SITE}limits.client_rate = "1/s" {MARK}\n', "[site.limits]", 0),
        (
            f'{SITE}bypass = [\n{{ unless = {{ path = ["/{{"] }} }},\n{{ signed_in = true }}, {MARK}\n]',
            "[[site.bypass]]",
            1,
        ),
        (f"{FIRST}  [[ site ]]\n{KEYS}[[site.bypass]] {MARK}\n", "[[site.bypass]]", 0),
        (
            f'{FIRST}[[site.respond]]\nbody = """\n[[site]]\n"""\n[[site]]\n{KEYS}[[site.bypass]] {MARK}',
            "[[site.bypass]]",
            0,
        ),
    ],
)
def test_rule_is_located(text: str, name: str, index: int, tmp_path: Path) -> None:
    loaded = load(tmp_path, text)
    table = name.strip("[]").removeprefix("site.")
    source = loaded.make_rule_locator().locate(loaded.config.sites[-1], table, index)
    line = text.partition(MARK)[0].count("\n") + 1
    assert source == (name, f"neurocache.toml:{line}")


def test_rules_without_a_site_and_node_settings_are_located(tmp_path: Path) -> None:
    text = '[https]\ncertificates = "auto"\nredirect = true\n[[site.bypass]]\n[[site.bypass]]\n'
    loaded = load(tmp_path, text, origin=ORIGIN, https__hsts="5m")
    locator, (site,) = loaded.make_rule_locator(), loaded.config.sites
    assert str(locator.locate(site, "bypass", 1)) == "`[[site.bypass]]` at neurocache.toml:5"
    assert locator.locate(site, "https.redirect", 0).location == "neurocache.toml:3"
    assert locator.locate(site, "https.hsts", 0).location == "--set"


def test_site_of_another_configuration_has_no_location(tmp_path: Path) -> None:
    loaded = load(tmp_path, FIRST)
    other = replace(loaded.config.sites[0], x_cache=True)
    assert loaded.make_rule_locator().locate(other, "bypass", 0) == ("[[site.bypass]]", None)


def test_only_the_site_in_question_is_parsed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pieces = [FIRST.replace("a.test", f"s{number}.test") for number in range(100)]
    loaded, parsed = load(tmp_path, "".join(pieces)), []

    def find_key_lines(text: str) -> dict[key_lines.KeyPath, int]:
        parsed.append(text)
        return key_lines.find_key_lines(text)

    monkeypatch.setattr(rule_sources, "find_key_lines", find_key_lines)
    source = loaded.make_rule_locator().locate(loaded.config.sites[50], "bypass", 0)
    assert (source.location, parsed) == ("neurocache.toml:254", [pieces[50]])
