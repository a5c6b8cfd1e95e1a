"""Removed options cause a warning and do not prevent startup."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.config import OPTIONS, Config, load_config
from neuro.config.removed_settings import REMOVED_KEYS
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_loader import SITES_KEY, list_tables
from neuro.server.reload import Reloader

FILE = "[cache]\nscrub_bytes_per_s = '1MiB'\n"
TOLD = "cache.scrub_bytes_per_s: this setting was removed"


@pytest.fixture(autouse=True)
def _old_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    Path("neurocache.toml").write_text(FILE, encoding="utf-8")


def test_file_variable_and_flag_get_a_warning_each() -> None:
    environ = {"NEUROCACHE_PATTERNS_GAP": "5m"}
    loaded = load_config({"--origin-idle-connections-max": "9"}, environ)
    assert loaded.warnings[0].endswith("is ignored; delete it")
    assert [warning.split(": ")[:2] for warning in loaded.warnings] == [
        ["neurocache.toml:2", "cache.scrub_bytes_per_s"],
        ["NEUROCACHE_PATTERNS_GAP", "patterns.gap"],
        ["--origin-idle-connections-max", "origin.idle_connections_max"],
    ]


def test_removed_site_key_gets_a_warning() -> None:
    site = (
        "[[site]]\nhosts = ['*']\norigins = ['http://127.0.0.1:9']\n[site.health]\nfailures = 9\n"
    )
    Path("neurocache.toml").write_text(site, encoding="utf-8")
    loaded = load_config({}, {})
    assert len(loaded.config.sites) == 1
    assert loaded.warnings[0].startswith("neurocache.toml:5: site.health.failures: ")
    assert "`site.health.interval`" in loaded.warnings[0], "what still has a say"


def test_no_option_is_both_removed_and_current() -> None:
    sites = {
        f"{path.strip('[]')}.{key}"
        for path, _, keys in list_tables(SiteConfig, SITES_KEY, is_array=True)
        for key in keys
    }
    assert not {*sites, *(option.path for option in OPTIONS)}.intersection(REMOVED_KEYS)


@pytest.mark.parametrize(
    "args",
    [
        ("serve", "--patterns-gap", "5m", "--check-config"),
        ("serve", "--patterns-gap=5m", "--check-config"),
        ("config", "validate"),
        ("config", "show"),
        ("ctl", "config", "validate", "neurocache.toml"),
    ],
)
def test_check_passes_and_names_the_options_to_remove(
    args: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(args) == exit_codes.OK
    told = capsys.readouterr()
    assert told.out.startswith("OK")
    assert f"warning: neurocache.toml:2: {TOLD}" in told.err
    assert ("--patterns-gap: patterns.gap" in told.err) == (args[0] == "serve")


def test_json_output_contains_the_warning(capsys: pytest.CaptureFixture[str]) -> None:
    main(["ctl", "config", "validate", "neurocache.toml", "-o", "json"])
    assert TOLD in json.loads(capsys.readouterr().out)["warnings"][0]


def test_reload_repeats_the_warning() -> None:
    async def apply(_: Config) -> None:
        return

    async def reload() -> list[str]:
        report = await Reloader(load_config({}, {}), lambda: load_config({}, {}), apply).run(by="")
        assert report.is_applied
        return list(report.to_document()["warnings"])

    assert TOLD in asyncio.run(reload())[0]
