"""`neurocache config init | show | validate`: the configuration as a file, and as it counts.

Owns the file that `init` writes. Every text in it comes from the schema, so that it can not age;
those of `--for` from recipes.py.
"""

from __future__ import annotations

import json
import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.local.recipes import RECIPES
from neuro.cli.local.words import JSON, OwnOption, Usage, load, load_running
from neuro.cli.messages import print_detail, print_error, suggest
from neuro.cli.serve import render_effective
from neuro.cli.words import refuse_words
from neuro.config import OPTIONS, LoadedConfig, Option, load_config
from neuro.config.kinds import BOOLEAN, INTEGER
from neuro.config.option import COMMON_PATHS
from neuro.config.sizes import choose_memory_bytes, find_machine_bytes
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

INIT: Final = Usage(
    "config init [FILE]",
    "Write a commented configuration file: ./neurocache.toml, or `-` for standard output.\n"
    "It holds the options given here, and those that a running node was started with",
    (
        OwnOption("--all", "every option, not only those that most people set"),
        OwnOption("--for", f"a site for an application: {', '.join(RECIPES)}", "NAME"),
    ),
    (
        "neurocache config init",
        "neurocache config init site.toml --origin http://127.0.0.1:9000",
        "neurocache config init --for wordpress --origin http://127.0.0.1:9000",
        "neurocache config init - --all | less",
    ),
)
SHOW: Final = Usage(
    "config show",
    "Show what `neurocache serve` would run with, and where each value comes from",
    (OwnOption("--effective", "defaults too, not only what somebody has set"), JSON),
    ("neurocache config show --effective", "neurocache config show --id 2"),
)
VALIDATE: Final = Usage(
    "config validate [FILE]",
    "Check a configuration; exit code 2 on faults, each named with its line",
    (),
    ("neurocache config validate neurocache.toml",),
)
VERBS: Final = {"init": INIT, "show": SHOW, "validate": VALIDATE}
_HEAD: Final = """\
# NeuroCache. What stands behind `#` is the default: take the sign away to change it.
# `neurocache config show --effective` shows what counts, `neurocache config validate` finds faults.
# Every option: docs/reference/configuration.md
"""
_WIDTH: Final = 98


def main(words: Sequence[str]) -> int:
    """Runs one verb; the exit code."""
    verbs = {"init": _init, "show": _show, "validate": _validate}
    verb, *rest = words or ["--help"]
    if verb in ("-h", "--help", "help"):
        print("\n\n".join(usage.render() for usage in VERBS.values()))
        return exit_codes.OK
    if verb not in verbs:
        refuse_words(f"there is no `{verb}`", suggest(verb, verbs, prefix="neurocache config"))
    return verbs[verb](rest)


def _init(words: Sequence[str]) -> int:
    given, others = INIT.take(words)
    name = given.get("--for")
    if name is not None and name not in RECIPES:
        refuse_words(f"there is no recipe for `{name}`", f"`--for` takes {', '.join(RECIPES)}")
    if name is not None and "--all" in given:
        refuse_words("`--for` writes only what its application needs", "leave out `--all`")
    is_named = bool(others) and (others[0] == "-" or not others[0].startswith("-"))
    file = Path(others.pop(0) if is_named else "neurocache.toml")
    if file.exists():
        print_error(f"`{file}` is there already", f"neurocache config validate {file}")
        return exit_codes.FAILED
    try:
        values = load_running(others)[0].values
    except ConfigError as error:
        return _tell_faults(error)
    chosen = {item.option.path: item.value for item in values if item.source.startswith("--")}
    text = render_recipe(name, chosen) if name else render_file(chosen, wants_all="--all" in given)
    if str(file) == "-":
        sys.stdout.write(text)
        return exit_codes.OK
    try:
        with file.open("x", encoding="utf-8") as stream:
            stream.write(text)
    except OSError as error:
        print_error(f"`{file}` can not be written: {error.strerror}")
        return exit_codes.FAILED
    print(f"wrote {file}\nnext: neurocache serve --config {file}")
    return exit_codes.OK


def render_file(chosen: Mapping[str, object], *, wants_all: bool) -> str:
    """A file with these values, by path; all else stands behind a `#`, as the default."""
    defaults = {value.option.path: value.value for value in load_config({}, {}).values}
    values: dict[str, Any] = {**defaults, **chosen}
    if "node.cache_size" not in chosen:
        values["node.cache_size"] = values["node.memory"] or values["node.cache_size"]
    if values["node.memory"] is None:
        size = values["node.cache_size"]
        values["node.memory"] = choose_memory_bytes(size, None, find_machine_bytes())
    lines, section = [_HEAD], ""
    for option in OPTIONS:
        if not wants_all and option.path not in (*COMMON_PATHS, *chosen):
            continue
        if option.section != section:
            section = option.section
            lines.append(f"\n[{section}]")
        text = f"{option.help}{f' ({option.reason})' if option.reason else ''}"
        lines += textwrap.wrap(text, _WIDTH, initial_indent="# ", subsequent_indent="# ")
        sign = "" if option.path in chosen else "# "
        lines.append(f"{sign}{option.key} = {_write(option, values[option.path])}\n")
    return "\n".join(lines)


def render_recipe(name: str, chosen: Mapping[str, object]) -> str:
    """A file with the site for an application, and with these values, by path."""
    recipe = RECIPES[name]
    site = {"origin.url": json.dumps(_SAMPLES["origin.url"])}
    sections: dict[str, list[str]] = {}
    for option in OPTIONS:
        if option.path in chosen and option.path in _OF_SITE:
            site[option.path] = _write(option, chosen[option.path])
        elif option.path in chosen:
            line = f"{option.key} = {_write(option, chosen[option.path])}\n"
            sections.setdefault(option.section, []).append(line)
        elif option.path == "admin.purge_from" and recipe.purges:
            sections.setdefault(option.section, []).append(_PURGE_FROM)
    tables = [f"[{section}]\n{''.join(lines)}" for section, lines in sections.items()]
    keys = "".join(f"{_OF_SITE[path].format(value)}\n" for path, value in site.items())
    return "\n".join([*tables, f'[[site]]\nhosts = ["*"]\n{keys}', recipe.rules])


_OF_SITE: Final = {
    "origin.url": "origins = [{}]",
    "origin.host": "origin_host = {}",
    "origin.tls_ca_file": "tls_ca_file = {}",
    "origin.tls_server_name": "tls_server_name = {}",
}
"""Options of the default site, as a `[[site]]` says them."""
_PURGE_FROM: Final = """\
# Where the application runs. Behind a proxy on this machine that would be everybody, until the
# proxy stands in `edge.trusted_proxies` and writes X-Forwarded-For.
purge_from = ["127.0.0.1"]
"""
_SAMPLES: Final = {"origin.url": "http://127.0.0.1:9000", "log.access_file": "access.log"}
"""Of options without a default that are worth an example."""


def _write(option: Option, value: object) -> str:
    if value in (None, ()):
        return json.dumps(_SAMPLES.get(option.path, ""))
    text = option.format(value)
    return text if option.kind in (BOOLEAN, INTEGER) else json.dumps(text)


def _show(words: Sequence[str]) -> int:
    given, others = SHOW.take(words)
    loaded = _load(others)
    if loaded is None:
        return exit_codes.USAGE
    shown = [
        value for value in loaded.values if "--effective" in given or value.source != "default"
    ]
    if "--json" in given:
        rows = {
            value.option.path: {
                "value": value.option.format(value.value),
                "source": value.source,
            }
            for value in shown
        }
        print(json.dumps(rows, indent=2))
        return exit_codes.OK
    print(render_effective(loaded, shown, is_terminal=sys.stdout.isatty()))
    return exit_codes.OK


def _validate(words: Sequence[str]) -> int:
    _, names = VALIDATE.take(words)
    if names and not names[0].startswith("-"):
        names = ["--config", *names]
    loaded = _load(names)
    if loaded is None:
        return exit_codes.USAGE
    print(f"OK: {loaded.file or 'no file, all defaults'}")
    return exit_codes.OK


def _load(words: Sequence[str]) -> LoadedConfig | None:
    """The configuration; or its faults are told, and nothing is given."""
    try:
        return load(words)
    except ConfigError as error:
        _tell_faults(error)
        return None


def _tell_faults(error: ConfigError) -> int:
    print_error(error.message)
    for fault in error.faults:
        print_detail(str(fault))
    return exit_codes.USAGE
