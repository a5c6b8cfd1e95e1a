"""`neurocache config init | show | validate`: create, display and check a configuration file.

The comments in a generated file come from the schema, so they cannot become outdated.
"""

from __future__ import annotations

import json
import os
import sys
import textwrap
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NoReturn

import typer

from neuro.cli import exit_codes
from neuro.cli.cache_choice import choose_cache_options
from neuro.cli.error_output import print_detail, print_error
from neuro.cli.local.config_loading import (
    ACCEPT_SERVE_OPTIONS,
    JsonFlag,
    RunningConfig,
    load,
    load_running,
)
from neuro.cli.local.tested_sites import (
    render_public_url,
    render_requirement,
    render_tested_sites,
    report_site_tests,
)
from neuro.cli.serve import read_flags
from neuro.cli.typer_extensions import App, fail
from neuro.config import OPTIONS, LoadedConfig, Option
from neuro.config.cache_sizing import choose_memory_bytes, read_memory_limit_bytes
from neuro.config.load import load_arguments
from neuro.config.overrides import render_sites
from neuro.config.sites.recipe_merge import expand_site
from neuro.config.sites.recipes import RECIPES, render_recipe_use
from neuro.config.sites.site_loader import join_sites
from neuro.config.value_types import BOOLEAN, INTEGER
from neuro.errors import ConfigError
from neuro.util import file_status

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.features.advice.status import SiteTest


_HEADER: Final = """\
# NeuroCache configuration. Check it with `neurocache config validate`.
# `neurocache config init - --all` prints every option with its default and an explanation.
"""
_SAMPLE_SITE: Final = """
# [[site]]
# hosts = ["example.org"]
# origins = ["http://127.0.0.1:9000"]
"""
_WIDTH: Final = 98
_VALUE_WIDTH_MAX: Final = 32
"""A longer value shifts the source in its own row, instead of widening every row."""

app = App()
config = app.group("config", "Create, show and validate a configuration file.")


@config.command(
    "init",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=[
        "config init",
        "config init --from-node",
        "config init site.toml --origin http://127.0.0.1:9000",
        "config init --for wordpress --origin http://127.0.0.1:9000",
        "config init - --all | less",
    ],
)
def init(
    *,
    args: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FILE]", help="File to create, or `-` for stdout. Default: ./neurocache.toml."
        ),
    ] = None,
    wants_all: Annotated[
        bool, typer.Option("--all", help="Also list every other option, with its default.")
    ] = False,
    recipe: Annotated[
        str | None,
        typer.Option(
            "--for", metavar="NAME", help=f"Write a site for an application: {', '.join(RECIPES)}."
        ),
    ] = None,
    from_node: Annotated[
        bool,
        typer.Option(
            "--from-node", help="Also write the flags of the node that is running on this host."
        ),
    ] = False,
) -> None:
    """Write a configuration file.

    Accepts every option of `neurocache serve` and writes it to the file. An existing file is never
    overwritten. Without `--from-node`, the settings of other nodes on this host are not read.

    Each origin is tested. If its pages prove to be public, its site gets the recommended recipe,
    unless `--for` names one.

    A new cache gets a size from the free disk space. The output for `-` omits that size, so that it
    can be added to another configuration.
    """
    if recipe is not None and recipe not in RECIPES:
        fail(f"unknown recipe `{recipe}`", f"`--for` with one of {', '.join(RECIPES)}")
    if recipe is not None and wants_all:
        fail("`--for` cannot be combined with `--all`", "omit `--all`")
    args = list(args or ())
    has_file = bool(args) and (args[0] == "-" or not args[0].startswith("-"))
    file = Path(args.pop(0) if has_file else "neurocache.toml")
    if file_status.exists(file):
        fix = f"check it with `neurocache config validate {file}`, or run `mv {file} {file}.old`"
        fail(f"`{file}` already exists", fix, exit_codes.FAILED)
    if recipe is not None and render_sites(read_flags(args)[0]):
        fail("`--for` cannot be combined with `--site`", "use `--origin URL`, then edit `hosts`")
    try:
        running = load_running(args) if from_node else _load_flags(args)
    except ConfigError as error:
        _fail_invalid(error)
    sites = render_sites(running.flags)
    if not running.is_complete or (recipe and sites):
        print("warning: the file omits settings or sites of the running node", file=sys.stderr)
    values = running.loaded.values
    chosen = {item.option.path: item.value for item in values if item.source.startswith("--")}
    tests = _test_sites(running.loaded, chosen, recipe)
    if str(file) != "-":
        given = {item.option.path for item in values if item.source != "default"}
        chosen |= choose_cache_options(running.loaded.config.node.data_dir, given)
    if recipe:
        text = _render_recipe(recipe, chosen, tests[0] if tests else None)
    else:
        tables = render_tested_sites(running.flags, tests)
        if not tables and "origin.url" not in chosen:
            tables = _SAMPLE_SITE
        options = render_all_options(chosen) if wants_all else _render_options(chosen)
        text = _HEADER + tables + options
    if str(file) == "-":
        sys.stdout.write(text)
        return
    try:
        with file.open("x", encoding="utf-8") as stream:
            stream.write(text)
    except OSError as error:
        fail(f"cannot write `{file}`: {error.strerror}", code=exit_codes.FAILED)
    print(f"wrote {file}\nnext: neurocache serve --config {file}")


def _load_flags(args: Sequence[str]) -> RunningConfig:
    flags, _ = read_flags(args)
    return RunningConfig(load_arguments(flags, os.environ), "the command line", flags)


def _test_sites(
    loaded: LoadedConfig, chosen: Mapping[str, object], recipe: str | None
) -> list[SiteTest]:
    """Run and print the site test of each `--site`, and then that of `--origin`."""
    origin = {path: chosen.get(path) for path in _SITE_KEYS}
    sites = join_sites(origin, () if recipe else loaded.local.argument_sites)
    if recipe:
        sites = tuple(expand_site(replace(site, recipe=recipe), {}) for site in sites)
        sites = tuple(site for site in sites if site.has_checks)
    return report_site_tests(loaded.config, sites)


def _render_options(chosen: Mapping[str, object]) -> str:
    """Render the tables of the `chosen` options. `[origin]` is first, as it describes a site."""
    tables: dict[str, str] = {}
    for option in sorted(OPTIONS, key=lambda option: option.section != "origin"):
        if option.path in chosen:
            tables.setdefault(option.section, f"\n[{option.section}]\n")
            tables[option.section] += (
                f"{option.key} = {_format_value(option, chosen[option.path])}\n"
            )
    return "".join(tables.values())


def render_all_options(chosen: Mapping[str, object]) -> str:
    """Render every option with its help: the `chosen` ones set, and the others as comments."""
    defaults = {value.option.path: value.value for value in load_arguments({}, {}).values}
    values: dict[str, Any] = {**defaults, **chosen}
    if "node.cache_size" not in chosen:
        values["node.cache_size"] = values["node.memory"] or values["node.cache_size"]
    if values["node.memory"] is None:
        size = values["node.cache_size"]
        values["node.memory"] = choose_memory_bytes(size, None, read_memory_limit_bytes())
    lines, section = list[str](), ""
    for option in OPTIONS:
        if option.section != section:
            section = option.section
            lines.append(f"\n[{section}]")
        text = f"{option.help}."
        if option.reason:
            text += f" Reason for the default: {option.reason}."
        lines += textwrap.wrap(text, _WIDTH, initial_indent="# ", subsequent_indent="# ")
        prefix = "" if option.path in chosen else "# "
        lines.append(f"{prefix}{option.key} = {_format_value(option, values[option.path])}\n")
    return "\n".join(lines)


def _render_recipe(name: str, chosen: Mapping[str, object], test: SiteTest | None) -> str:
    """Render a file with the site of a recipe, the results of its test and the `chosen` options."""
    site = {"origin.url": json.dumps(_SAMPLES["origin.url"])}
    for option in OPTIONS:
        if option.path in chosen and option.path in _SITE_KEYS:
            site[option.path] = _format_value(option, chosen[option.path])
    keys = "".join(f"{_SITE_KEYS[path].format(value)}\n" for path, value in site.items())
    others = {path: value for path, value in chosen.items() if path not in _SITE_KEYS}
    rules = render_public_url(test) + render_recipe_use(name) + render_requirement(test)
    return f'[[site]]\nhosts = ["*"]\n{keys}{rules}{_render_options(others)}'


_SITE_KEYS: Final = {
    "origin.url": "origins = [{}]",
    "origin.host": "origin_host = {}",
    "origin.tls_ca_file": "tls_ca_file = {}",
    "origin.tls_server_name": "tls_server_name = {}",
}
"""Options of the default site, and their equivalents in a `[[site]]` table."""
_SAMPLES: Final = {"origin.url": "http://127.0.0.1:9000", "log.access_file": "access.log"}
"""Example values for options that have no default."""


def _format_value(option: Option, value: object) -> str:
    if value in (None, ()):
        return json.dumps(_SAMPLES.get(option.path, ""))
    text = option.format(value)
    return text if option.kind in (BOOLEAN, INTEGER) else json.dumps(text)


@config.command(
    "show",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=["config show --effective", "config show --id 2"],
)
def show(
    ctx: typer.Context,
    *,
    effective: Annotated[
        bool, typer.Option("--effective", help="Include defaults, and the settings of recipes.")
    ] = False,
    as_json: JsonFlag = False,
) -> None:
    """Show the settings that `neurocache serve` would use, and the source of each.

    Values that are not public are shown as `(hidden)`. Accepts every option of `neurocache serve`,
    such as `--config FILE` or `--id N`.
    """
    loaded = _load(ctx.args)
    rows = [(each.option.path, each.public_text, each.source) for each in loaded.values]
    if loaded.sites_text is not None:
        rows += loaded.describe_site_settings()
    if not effective:
        rows = [row for row in rows if row[2] != "default" and not row[2].startswith("recipe ")]
    if as_json:
        print(
            json.dumps({path: {"value": text, "source": by} for path, text, by in rows}, indent=2)
        )
        return
    print(render_values(loaded.file, rows, is_terminal=sys.stdout.isatty()))


def render_values(
    file: Path | None, rows: Sequence[tuple[str, str, str]], *, is_terminal: bool = False
) -> str:
    """Format the file's name, then each option with its value and source, in aligned columns.

    Args:
        is_terminal: Print the options that are not at their default in bold.
    """
    name_width = max((len(row[0]) for row in rows), default=0)
    value_width = min(max((len(row[1]) for row in rows), default=0), _VALUE_WIDTH_MAX)
    lines = [f"{name:<{name_width}}  {text:<{value_width}}  {by}" for name, text, by in rows]
    if is_terminal:
        lines = [
            line if row[2] == "default" else f"\033[1m{line}\033[0m"
            for line, row in zip(lines, rows, strict=True)
        ]
    return "\n".join([f"file: {file or 'none'}", *lines])


@config.command(
    "validate",
    context_settings=ACCEPT_SERVE_OPTIONS,
    examples=["config validate neurocache.toml", "config validate --edge :443 --tls acme"],
)
def validate(
    args: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[FILE]", help="File to check. Default: the file that `serve` would read."
        ),
    ] = None,
) -> None:
    """Validate a configuration file and the certificate files that it names.

    Prints each error with its line number and exits with 2 if there is any. Accepts every option of
    `neurocache serve`.
    """
    if args and not args[0].startswith("-"):
        args = ["--config", *args]
    loaded = _load(args or ())
    try:
        loaded.require_dependencies()
        if loaded.own.digest and not loaded.file_state.runs_file:
            loaded = loaded.with_shared(None).require_dependencies()
    except ConfigError as error:
        _fail_invalid(error)
    from neuro.features.tls.certificate_store import validate_certificates  # noqa: PLC0415  (slow import)

    try:
        validate_certificates(loaded.config.https)
    except ConfigError as error:
        print_error(error.message)  # It includes the faults.
        raise typer.Exit(exit_codes.USAGE) from None
    print(f"OK: {loaded.file or 'no file, all defaults'}")


def _load(args: Sequence[str]) -> LoadedConfig:
    try:
        return load(args)
    except ConfigError as error:
        _fail_invalid(error)


def _fail_invalid(error: ConfigError) -> NoReturn:
    print_error(error.message)
    for fault in error.faults:
        print_detail(str(fault))
    raise typer.Exit(exit_codes.USAGE)
