"""`neurocache serve`: run a node.

The options and their help come from `neuro.config.OPTIONS`, so a new setting needs no change here.
Their values are passed on as text. The configuration loader parses them, merges them with the
environment and the file, and reports all errors together.
"""

import contextlib
import functools
import gc
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from typer.core import TyperOption

import neuro
from neuro.cli import exit_codes
from neuro.cli.error_output import print_detail, print_error
from neuro.cli.typer_extensions import App, Command, fail
from neuro.config import OPTIONS, LoadedConfig, Option, load_config
from neuro.config.load import EffectiveValue
from neuro.config.option_declaration import COMMON
from neuro.config.value_types import BOOLEAN, ORIGIN_URL
from neuro.errors import ConfigError, NativeMissing, NeuroCacheError, StartError, UnitError

if TYPE_CHECKING:
    from neuro.server.handover import Launch

_SETTINGS: Final = "neurocache.settings"
"""Key in `ctx.meta`: the text of each schema option on the command line, by flag."""
_METAVAR_LENGTH_MAX: Final = 14
"""Longer ones move into the description; rich would shorten the flags to make room for them."""

app = App()


class SchemaOption(TyperOption):
    """An option of the configuration schema. Its text is collected in `ctx.meta`."""

    def __init__(
        self, flag: str, *, is_switch: bool, choices: Sequence[str] = (), **settings: Any
    ) -> None:
        name = flag.removeprefix("--")
        super().__init__(
            param_decls=[name.replace("-", "_"), f"{flag}/--no-{name}" if is_switch else flag],
            is_flag=is_switch or None,
            default=None,
            expose_value=False,
            callback=self._collect,
            autocompletion=(lambda *_: list(choices)) if choices else None,
            **settings,
        )

    def _collect(self, ctx: Any, _option: Any, value: str | bool | None) -> None:
        if value is not None and ctx.get_parameter_source(self.name).name == "COMMANDLINE":
            text = value if isinstance(value, str) else str(value).lower()
            ctx.meta.setdefault(_SETTINGS, {})[self.opts[0]] = text


def _make_option(option: Option, panel: str, *, is_common: bool) -> SchemaOption:
    metavar, text = option.kind.metavar, f"{option.help.removesuffix('.')}."
    if len(metavar) > _METAVAR_LENGTH_MAX:
        metavar, text = "VALUE", f"{text} Format: {metavar.replace('|', ' | ')}."
    text += f" Default: {option.default_text or option.format(option.default)}."
    if option.variable:
        text += f" Environment variable: {option.variable}"
    is_switch = option.kind is BOOLEAN
    return SchemaOption(
        option.flag,
        is_switch=is_switch,
        choices=option.kind.choices,
        metavar=None if is_switch else metavar,
        help=text,
        hidden=not is_common,
        rich_help_panel=panel,
    )


def _make_options() -> Iterator[SchemaOption]:
    """Yield the common options by topic, then the others by section."""
    rest = {option.path: option for option in OPTIONS}
    for title, paths in COMMON.items():
        for path in paths:
            yield _make_option(rest.pop(path), title, is_common=True)
    for option in rest.values():
        yield _make_option(option, f"Section \\[{option.section}]", is_common=False)


class _ServeCommand(Command):
    allow_extra_args = True  # Rejected below, with a suggestion.

    def __init__(self, name: str | None, *, params: list[Any], **settings: Any) -> None:
        super().__init__(name, params=[*params, *_make_options()], **settings)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:  # Shell completion
            _show_all_options(ctx)
        switches = {each.opts[0] for each in self.params if each.secondary_opts}
        rest = super().parse_args(ctx, [_spell_option(arg, switches) for arg in args])
        if rest and not ctx.resilient_parsing:
            fail(f"unexpected argument `{rest[0]}`", _suggest_option(rest[0]))
        return rest

    def format_help(self, ctx: Any, formatter: Any) -> None:
        from typer import rich_utils  # noqa: PLC0415 (imports rich)

        # Fit the longest flags into 80 columns: less padding, and no column of `--no-` names.
        rich_utils.STYLE_OPTIONS_TABLE_PADDING = (0, 1, 0, 0)  # type: ignore[assignment]
        for option in self.params:
            option.secondary_opts = []
        super().format_help(ctx, formatter)


def _spell_option(arg: str, switches: set[str]) -> str:
    """Accept `--access_log` for `--access-log`, and `--insecure=false` for `--no-insecure`."""
    name, equals, value = arg.partition("=")
    if not name.startswith("--"):
        return arg
    name = name.replace("_", "-")
    if name not in switches or not equals:
        return name + equals + value
    try:
        return name if BOOLEAN.parse(value) else f"--no-{name.removeprefix('--')}"
    except UnitError as error:
        fail(f"invalid value for `{name}`: {error.message}", name)


def _suggest_option(argument: str) -> str:
    if re.fullmatch(r".+\.(toml|conf|ya?ml|json)", argument):
        return f"neurocache serve --config {argument}"
    try:
        return f"neurocache serve --origin {ORIGIN_URL.parse(argument)}"
    except UnitError:
        return "neurocache serve --help"


def _show_all_options(ctx: typer.Context) -> None:
    for option in ctx.command.params:
        if isinstance(option, SchemaOption) and option.help:
            option.hidden = False


def _exit_with_full_help(ctx: typer.Context, is_set: bool) -> None:
    if is_set:
        _show_all_options(ctx)
        typer.echo(ctx.get_help())
        raise typer.Exit


def _exit_with_version(is_set: bool) -> None:
    if is_set:
        print(f"neurocache {neuro.__version__}")
        raise typer.Exit


@app.command(
    "serve",
    cls=_ServeCommand,
    examples=[
        "serve --origin http://127.0.0.1:9000",
        "serve --id 2 --origin https://example.org --data /var/lib/neurocache",
        "serve --origin https://example.org --cache-size 100GiB --memory 4GiB",
        "serve --config neurocache.toml --check-config",
    ],
)
def serve(
    *,
    ctx: typer.Context,
    config_file: Annotated[
        str | None,
        typer.Option("--config", "-c", metavar="FILE", help="Configuration file; it must exist."),
    ] = None,
    check_only: Annotated[
        bool,
        typer.Option(
            "--check-config",
            "-t",
            help="Check the configuration, print each value with its source, and exit.",
        ),
    ] = False,
    _help_all: Annotated[
        bool,
        typer.Option(
            "--help-all",
            is_eager=True,
            callback=_exit_with_full_help,
            help="Show all options, not only the common ones, and exit.",
        ),
    ] = False,
    _version: Annotated[
        bool,
        typer.Option(
            "--version", "-V", callback=_exit_with_version, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    """Run a node: a caching reverse proxy in front of your origin.

    The node also serves the object API under /cache/, on hosts that have no origin and on those in
    `--object-hosts`. Ctrl-C stops it after the requests in flight have finished; a second Ctrl-C
    stops it immediately.

    You can also set each option in the environment (`--cache-size` is `NEUROCACHE_CACHE_SIZE`) or
    in `neurocache.toml`. Flags override the environment, which overrides the file. To turn a switch
    off, add `no-` to its name, as in `--no-access-log`.
    """
    load = functools.partial(
        load_config,
        ctx.meta.get(_SETTINGS, {}),
        dict(os.environ),
        config_file=None if config_file is None else Path(config_file),
        directory=Path.cwd(),
    )
    try:
        loaded = load()
    except ConfigError as error:
        print_error(error.message)
        for detail in error.faults:
            print_detail(str(detail))
        raise typer.Exit(exit_codes.USAGE) from error
    if check_only:
        print(render_effective(loaded, is_terminal=sys.stdout.isatty()))
    else:
        raise typer.Exit(_run(loaded, load))


def read_flags(args: Sequence[str]) -> tuple[dict[str, str], Path | None, bool]:
    """Parse the options of `serve` for another command that accepts them.

    Returns:
        The text of each schema option by flag, the value of `--config`, and `--check-config`.
    """
    ctx = app.build("serve").make_context("neurocache serve", list(args))
    file = ctx.params["config_file"]
    return (
        ctx.meta.get(_SETTINGS, {}),
        None if file is None else Path(file),
        ctx.params["check_only"],
    )


@contextlib.contextmanager
def _loading() -> Iterator[None]:
    """Pause garbage collection, which would take 1/20 of the start time and free nothing."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _make_launch() -> "Launch":
    """Return how to start this node again, with the same arguments and settings."""
    from neuro.server.handover import Launch  # noqa: PLC0415 (loads the server)
    from neuro.testbed import detached_processes  # noqa: PLC0415

    if getattr(sys, "frozen", False):
        command = [*detached_processes.program_command(), *sys.argv[1:]]
    else:
        command = [sys.executable, *sys.orig_argv[1:]]
    settings = {name: text for name, text in os.environ.items() if name.startswith("NEUROCACHE_")}
    environment = detached_processes.program_environment() | settings
    environment.pop("WATCHDOG_PID", None)  # It names this process.
    return Launch(command, environment)


def _run(loaded: LoadedConfig, load: Callable[[], LoadedConfig]) -> int:
    try:
        with _loading():
            from neuro.admin.server import AdminServer  # noqa: PLC0415 (loads FastAPI)
            from neuro.server.lifecycle import run_node  # noqa: PLC0415 (loads the server)

        return run_node(loaded, load, _make_launch(), AdminServer())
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


def render_effective(
    loaded: LoadedConfig,
    values: Sequence[EffectiveValue] | None = None,
    *,
    is_terminal: bool = False,
) -> str:
    """Format `OK`, then each option with its value and source, in aligned columns.

    Args:
        values: The options to show; all if None.
        is_terminal: Print the options that are not at their default in bold.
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
