"""`neurocache serve`: one flag for each option of the schema, then a node.

Owns the help and what is printed when a start fails. Both the flags and their help come from
`neuro.config.OPTIONS`: an option added there needs no line here.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import itertools
import os
import shutil
import sys
import textwrap
from pathlib import Path
from typing import TYPE_CHECKING, Final

import neuro
from neuro.cli import exit_codes
from neuro.cli.messages import print_detail, print_error, print_warnings
from neuro.cli.serve_words import arrange
from neuro.config import EXTRA_FLAGS, OPTIONS, LoadedConfig, Option, load_config
from neuro.config.kinds import BOOLEAN
from neuro.config.option import COMMON
from neuro.errors import ConfigError, NativeMissing, NeuroCacheError, StartError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from neuro.config.load import EffectiveValue

_HELP: Final = """\
usage: neurocache serve [OPTIONS]

Run a node: a cache in front of an origin, and an object store below /cache/

The object store is served on hosts that have no origin, and on those in `--object-hosts`.

Stop it with Ctrl-C: requests in flight are finished, a second Ctrl-C ends it at once.

Each option can also stand in the environment (`NEUROCACHE_` and the flag in capitals) and in a
`neurocache.toml`; flags win, then the environment, then the file.

"""
EXAMPLES: Final = """\
examples:
  neurocache serve --origin http://127.0.0.1:9000
  neurocache serve --id 2 --origin https://example.org --data /var/lib/neurocache
  neurocache serve --origin https://example.org --cache-size 100GiB --memory 4GiB
  neurocache serve --config neurocache.toml --check-config
"""
OWN_OPTIONS: Final = (
    ("-c, --config FILE", "Configuration file; must exist"),
    ("-t, --check-config", "Check the configuration, show it with its sources, and exit"),
    ("-h, --help", "Show what most people need"),
    ("--help-all", "Show every option"),
    ("-V, --version", "Print the version"),
)
"""Beside those of the schema."""
_HELP_COLUMN: Final = 30
_HELP_WIDTH_MAX: Final = 100


def main(words: Sequence[str]) -> int:
    """Runs the command; the exit code."""
    try:
        arranged = arrange(words)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else exit_codes.FAILED
    if "--help" in arranged or "--help-all" in arranged:
        columns = shutil.get_terminal_size().columns
        print(render_help(columns, wants_all="--help-all" in arranged), end="")
        return exit_codes.OK
    if "--version" in arranged:
        print(f"neurocache {neuro.__version__}")
        return exit_codes.OK
    flags, config_file, check_only = read_flags(arranged)
    return serve(flags, config_file=config_file, check_only=check_only)


def read_flags(arranged: Sequence[str]) -> tuple[dict[str, str], Path | None, bool]:
    """What `arrange` gave, as texts by flag; the file that was named; whether only to check."""
    flags, rest = dict[str, str](), arrange(arranged)
    takes_value = {option.flag for option in OPTIONS if option.kind is not BOOLEAN}
    takes_value |= {"--config", *(extra.flag for extra in EXTRA_FLAGS if not extra.is_switch)}
    switches = {option.flag for option in OPTIONS if option.kind is BOOLEAN}
    switches |= {extra.flag for extra in EXTRA_FLAGS if extra.is_switch}
    while rest:
        name = rest.pop(0)
        if name in takes_value:
            flags[name] = rest.pop(0)
        elif name in switches or name == "--check-config":
            flags[name] = "true"
        else:
            flags[name.replace("--no-", "--", 1)] = "false"
    config_file = flags.pop("--config", None)
    check_only = flags.pop("--check-config", "") == "true"
    return flags, None if config_file is None else Path(config_file), check_only


def render_help(columns: int, *, wants_all: bool) -> str:
    """The help, no wider than the terminal, nor than reads well."""
    width = max(60, min(columns, _HELP_WIDTH_MAX))
    lines = list[str]()
    for title, rows in _group_options(wants_all=wants_all):
        lines += ["", f"{title}:"]
        for names, text in rows:
            wrapped = textwrap.wrap(
                text, width - _HELP_COLUMN, break_long_words=False, break_on_hyphens=False
            )
            if len(names) > _HELP_COLUMN - 4:
                lines.append(f"  {names}")
                names = ""
            lines += [f"  {names}".ljust(_HELP_COLUMN) + wrapped[0]]
            lines += [" " * _HELP_COLUMN + line for line in wrapped[1:]]
    return _HELP + EXAMPLES + "\n".join(lines) + "\n"


def _group_options(*, wants_all: bool) -> Iterator[tuple[str, Sequence[tuple[str, str]]]]:
    """Ours, then what people need, then perhaps the others by their sections."""
    extras = [(f"{each.flag} {each.metavar}", each.help) for each in EXTRA_FLAGS if each.help]
    yield "options", [*OWN_OPTIONS, *extras]
    known = {option.path: option for option in OPTIONS}
    for title, paths in COMMON.items():
        yield title, [_describe(known.pop(path)) for path in paths]
    if wants_all:
        for section, options in itertools.groupby(known.values(), lambda option: option.section):
            yield f"[{section}]", [_describe(option) for option in options]


def _describe(option: Option) -> tuple[str, str]:
    """`--name VALUE`, and what it does."""
    # Where the flag in capitals is another's, somebody has to say so.
    name = f"; environment: {option.variable}" if option.variable else ""
    text = f"{option.help} (default: {describe_default(option)}{name})"
    return _name_with_value(option), text


def describe_default(option: Option) -> str:
    """The default in words where it depends on others."""
    return option.default_text or option.format(option.default)


def _name_with_value(option: Option) -> str:
    if option.kind is BOOLEAN:
        return f"{option.flag} | --no-{option.flag.removeprefix('--')}"
    return f"{option.flag} {option.kind.metavar}"


def serve(flags: Mapping[str, str], *, config_file: Path | None, check_only: bool) -> int:
    """Loads the configuration, then runs a node or shows what it would run with."""
    directory = Path.cwd()
    load = functools.partial(
        load_config, flags, dict(os.environ), config_file=config_file, directory=directory
    )
    try:
        loaded = load()
    except ConfigError as error:
        print_error(error.message)
        for fault in error.faults:
            print_detail(str(fault))
        return exit_codes.USAGE
    if check_only:
        print_warnings(loaded.warnings)
        _print_effective(loaded)
        return exit_codes.OK
    return _run(loaded, load)


@contextlib.contextmanager
def _loading() -> Iterator[None]:
    """Modules stay until the end: to look for garbage among them takes a twentieth of a start."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _run(loaded: LoadedConfig, load: Callable[[], LoadedConfig]) -> int:
    try:
        with _loading():
            from neuro.server.lifecycle import run_node  # noqa: PLC0415 (loads the server)

        return run_node(loaded, load)
    except ConfigError as error:
        print_error(error.message)
        return exit_codes.USAGE
    except StartError as error:
        print_error(error.message, error.hint)
    except NativeMissing as error:
        print_error(error.message, "make build")
    except NeuroCacheError as error:
        print_error(error.message)
    return exit_codes.FAILED


def _print_effective(loaded: LoadedConfig) -> None:
    print(render_effective(loaded, is_terminal=sys.stdout.isatty()))


def render_effective(
    loaded: LoadedConfig,
    values: Sequence[EffectiveValue] | None = None,
    *,
    is_terminal: bool = False,
) -> str:
    """`OK`, then each option with its value and where that comes from, in aligned columns.

    On a terminal what somebody has set is bold, defaults are not.

    Args:
        values: Those to show; all of them when None.
    """
    rows = [
        (value.option.path, value.option.format(value.value), value.source)
        for value in (loaded.values if values is None else values)
    ]
    name_width = max((len(row[0]) for row in rows), default=0)
    value_width = max((len(row[1]) for row in rows), default=0)
    lines = [f"{name:<{name_width}}  {text:<{value_width}}  {by}" for name, text, by in rows]
    if is_terminal:
        lines = [
            line if row[2] == "default" else f"\033[1m{line}\033[0m"
            for line, row in zip(lines, rows, strict=True)
        ]
    file = f"file: {loaded.file}" if loaded.file else "file: none"
    return "\n".join(["OK", file, *lines])
