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

from neuro.cli import exit_codes
from neuro.cli.error_output import escaping_output, print_detail, print_error, sanitize
from neuro.cli.typer_extensions import App, Command, fail
from neuro.config import OPTIONS, LoadedConfig, Option, load_config
from neuro.config.load import find_key_error, load_node_values
from neuro.config.option_declaration import COMMON
from neuro.config.overrides import SET_FLAG, SITE_FLAG, render_sites
from neuro.config.value_types import BOOLEAN, ORIGIN_OR_DIRECTORY
from neuro.errors import ConfigError, NativeMissing, NeuroCacheError, StartError, UnitError
from neuro.util.own_command import program_command

if TYPE_CHECKING:
    from neuro.server.supervisor.channel import Channel
    from neuro.server.supervisor.supervisor import Launch

_SETTINGS: Final = "neurocache.settings"
"""Key in `ctx.meta`: the settings on the command line, as the `flags` of `load_config`."""
_METAVAR_LENGTH_MAX: Final = 14
"""Longer ones move into the description; rich would shorten the flags to fit them."""

app = App()


class SchemaOption(TyperOption):
    """An option of the configuration schema. Its text is collected in `ctx.meta`."""

    def __init__(
        self, flag: str, *, is_switch: bool, choices: Sequence[str] = (), **settings: Any
    ) -> None:
        name = flag.removeprefix("--")
        super().__init__(
            param_decls=[name.replace("-", "_"), flag],
            is_flag=is_switch or None,
            default=None,
            expose_value=False,
            callback=self._collect,
            autocompletion=(lambda *_: list(choices)) if choices else None,
            **settings,
        )

    def _collect(self, ctx: Any, _option: Any, value: str | bool | None) -> None:
        if value is not None and ctx.get_parameter_source(self.name).name == "COMMANDLINE":
            text = (
                value
                if isinstance(value, str)
                else str(not self.opts[0].startswith("--no-")).lower()
            )
            ctx.meta.setdefault(_SETTINGS, {})[self.opts[0]] = text


def _make_option(option: Option, panel: str) -> SchemaOption:
    metavar, text = option.kind.metavar, f"{option.help.removesuffix('.')}."
    if len(metavar) > _METAVAR_LENGTH_MAX:
        metavar, text = "VALUE", f"{text} Format: {metavar.replace('|', ' | ')}."
    if option.flag.startswith("--no-"):
        text = f"Do not {text[0].lower()}{text[1:]}"
    else:
        text += f" Default: {option.default_text or option.format(option.default) or 'none'}."
    if option.variable:
        text += f" Environment variable: {option.variable}"
    is_switch = option.kind is BOOLEAN
    return SchemaOption(
        option.flag,
        is_switch=is_switch,
        choices=option.kind.choices,
        metavar=None if is_switch else metavar,
        help=text,
        rich_help_panel=panel,
    )


def _make_options() -> Iterator[SchemaOption]:
    options = {option.path: option for option in OPTIONS}
    for title, paths in COMMON.items():
        for path in paths:
            yield _make_option(options[path], title)


def _collect_sites(ctx: typer.Context, values: list[str] | None) -> list[str] | None:
    if values and not ctx.resilient_parsing:
        flags = ctx.meta.setdefault(_SETTINGS, {})
        flags[SITE_FLAG] = "\n".join(values)
        try:
            render_sites(flags)
        except UnitError as error:
            fail(error.message, f"{SITE_FLAG} www.example.org=http://127.0.0.1:9000")
    return values


def _collect_assignments(ctx: typer.Context, values: list[str] | None) -> None:
    for text in values if values and not ctx.resilient_parsing else ():
        path, equals, value = text.partition("=")
        if (error := find_key_error(path)) is not None:
            fail(f"{SET_FLAG}: {error}", "`neurocache config show --effective` lists all keys")
        if not equals:
            fail(f"{SET_FLAG}: missing value for `{path}`", f"{SET_FLAG} {path}=VALUE")
        ctx.meta.setdefault(_SETTINGS, {})[path] = value


SiteOption = Annotated[
    list[str] | None,
    typer.Option(
        SITE_FLAG,
        metavar="HOST=ORIGIN",
        callback=_collect_sites,
        help="Host name, or a comma-separated list of them, and the URL of its origin. "
        "Repeat it for more sites.",
        rich_help_panel="Site",
    ),
]
_SetOption = Annotated[
    list[str] | None,
    typer.Option(
        SET_FLAG,
        metavar="KEY=VALUE",
        callback=_collect_assignments,
        help="Any setting by its configuration key, such as `log.format=json`. Repeat it for more "
        "settings. It overrides the setting's own flag, and an earlier value for the same key.",
    ),
]


class _ServeCommand(Command):
    allow_extra_args = True  # Rejected below, with a suggestion.

    def __init__(self, name: str | None, *, params: list[Any], **settings: Any) -> None:
        super().__init__(name, params=[*params, *_make_options()], **settings)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        with escaping_output():
            rest = super().parse_args(ctx, args)
        if rest and not ctx.resilient_parsing:
            fail(f"unexpected argument `{rest[0]}`", _suggest_option(rest[0]))
        return rest

    def suggest_option(self, name: str, known: Sequence[str]) -> str | None:
        """Return the closest flag, or `--set` with the closest key."""
        if name == "-t":  # As in nginx.
            return "neurocache config validate"
        if name.startswith("--check"):
            return "neurocache config validate FILE"
        others = [option for option in OPTIONS if not option.flag]
        hints = {
            "--" + re.sub("[._]", "-", spelling): f"{SET_FLAG} {option.path}=VALUE"
            for option in others
            for spelling in (option.key, option.path)
        }
        closest = super().suggest_option(name, [*known, *hints])
        return closest and hints.get(closest, closest)


def _suggest_option(argument: str) -> str:
    if re.fullmatch(r".+\.(toml|conf|ya?ml|json)", argument):
        return f"neurocache serve --config {argument}"
    try:
        return f"neurocache serve --origin {ORIGIN_OR_DIRECTORY.parse(argument)}"
    except UnitError:
        return "neurocache serve --help"


@app.command(
    "serve",
    cls=_ServeCommand,
    examples=[
        "serve --origin http://127.0.0.1:9000",
        "serve --site example.org=http://127.0.0.1:9000 --edge :443 --tls acme",
        "serve --id 2 --origin https://example.org --set log.format=json",
        "serve --origin https://example.org --cache-size 100GiB --memory 4GiB",
        "serve --config neurocache.toml",
    ],
)
def serve(
    *,
    ctx: typer.Context,
    config_file: Annotated[
        str | None,
        typer.Option("--config", "-c", metavar="FILE", help="Configuration file; it must exist."),
    ] = None,
    _sites: SiteOption = None,
    _assignments: _SetOption = None,
) -> None:
    """Run a node: a caching reverse proxy in front of your origin.

    The node also serves the object API under /cache/, on hosts that have no origin and on those in
    `objects.hosts`. Ctrl-C stops it after the requests in flight have finished; a second Ctrl-C
    stops it immediately.

    Every setting can also be set in the environment
    (`--cache-size` is `NEUROCACHE_CACHE_SIZE`) or in `neurocache.toml`. Flags override the
    environment, which overrides the file. `neurocache config validate` checks them without
    starting a node.
    """
    flags, file = ctx.meta.get(_SETTINGS, {}), None if config_file is None else Path(config_file)
    try:
        raise typer.Exit(_run(flags, file))
    except ConfigError as error:
        print_error(error.message)
        for detail in _list_details(error):
            print_detail(detail)
        raise typer.Exit(exit_codes.USAGE) from error
    except NeuroCacheError as error:
        hint = "make build" if isinstance(error, NativeMissing) else getattr(error, "hint", "")
        print_error(error.message, hint)
        raise typer.Exit(exit_codes.FAILED) from error


def _list_details(error: NeuroCacheError) -> list[str]:
    faults = error.faults if isinstance(error, ConfigError) else ()
    return [fault for fault in map(str, faults) if fault not in error.message]


def read_flags(args: Sequence[str]) -> tuple[dict[str, str], Path | None]:
    """Parse the options of `serve` for another command that accepts them.

    Returns:
        The `flags` of `load_config`, and the value of `--config`.
    """
    ctx = app.build("serve").make_context("neurocache serve", list(args))
    file = ctx.params["config_file"]
    return ctx.meta.get(_SETTINGS, {}), None if file is None else Path(file)


@contextlib.contextmanager
def _loading() -> Iterator[None]:
    """Pause garbage collection, which would take 1/20 of the start time and free nothing."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def _make_launch() -> Launch:
    """Return how to start this node again, with the same arguments and settings."""
    from neuro.server.supervisor.supervisor import Launch  # noqa: PLC0415
    from neuro.testbed import detached_processes  # noqa: PLC0415

    if getattr(sys, "frozen", False):
        command = [*program_command(), *sys.argv[1:]]
    else:
        command = [sys.executable, *sys.orig_argv[1:]]
    settings = {name: text for name, text in os.environ.items() if name.startswith("NEUROCACHE_")}
    return Launch(command, detached_processes.program_environment() | settings)


def _run(flags: dict[str, str], config_file: Path | None) -> int:
    """Become the supervisor, or a template if a supervisor has started this process."""
    from neuro.server.supervisor import channel as protocol  # noqa: PLC0415
    from neuro.server.supervisor import supervisor  # noqa: PLC0415

    fd, _, user = os.environ.pop(protocol.CHANNEL_VARIABLE, "").partition(":")
    load = functools.partial(
        load_config,
        flags,
        dict(os.environ),
        config_file=config_file,
        directory=Path.cwd(),
        accepts_site_faults=True,
    )
    values, file = load_node_values(flags, os.environ, config_file)
    if fd:
        channel = protocol.Channel(int(fd))
    else:
        channel, user = supervisor.fork_template(values, _make_launch), values["node.user"] or ""
    try:
        if user:
            from neuro.server.supervisor.privileges import switch_user  # noqa: PLC0415

            # Without the setting, the file is invalid or has changed, so create no directory.
            data_dir = values["node.data_dir"] if values["node.user"] == user else None
            switch_user(user, data_dir, file, is_restart=bool(fd))
            channel.exit_with_supervisor()
        loaded = load()
        if not fd:
            loaded = _prepare_directory(loaded, load)
        if (loaded.config.node.user or "") != user:
            raise StartError("node.user: cannot be changed by a restart; stop and start the node")
        return _run_template(loaded, load, channel)
    except Exception as error:
        reason = repr(error)
        if isinstance(error, NeuroCacheError):
            reason = "; ".join([error.message, *_list_details(error)])
        channel.send(protocol.Kind.FAILED, reason=sanitize(reason)[: protocol.REASON_CHARS_MAX])
        raise


def _prepare_directory(loaded: LoadedConfig, load: Callable[[], LoadedConfig]) -> LoadedConfig:
    """Check the data directory before the slow imports, and return the configuration to run.

    If a standalone node without user data gets peers, this deletes its Raft log.

    Raises:
        StartError: A node is already running in the directory, or the directory is unusable.
    """
    from neuro.engine.storage.data_format import check_data_format  # noqa: PLC0415
    from neuro.server.startup_resources import DataDirectory  # noqa: PLC0415

    node, cluster = loaded.config.node, loaded.config.cluster
    check_data_format(node.data_dir)
    DataDirectory(node.data_dir).reject_running_node(node.id)
    if not cluster.enabled or all(peer.node == node.id for peer in cluster.peers or ()):
        return loaded
    from neuro.cluster.lifecycle import standalone_reset  # noqa: PLC0415

    if not standalone_reset.has_unused_log(node.data_dir, loaded.own.digest):
        return loaded
    standalone_reset.discard_log(node.data_dir)
    return load()


def _run_template(loaded: LoadedConfig, load: Callable[[], LoadedConfig], channel: Channel) -> int:
    with _loading():
        from neuro.server.admin.server import AdminServer  # noqa: PLC0415 (loads uvicorn)
        from neuro.server.lifecycle import run_node  # noqa: PLC0415 (loads the server)
        from neuro.server.node import import_lazy_modules  # noqa: PLC0415
        from neuro.server.supervisor.template import fork_workers  # noqa: PLC0415

        import_lazy_modules(loaded.config)
        admin = AdminServer()
    fork_workers(channel)
    return run_node(loaded, load, channel, admin)
