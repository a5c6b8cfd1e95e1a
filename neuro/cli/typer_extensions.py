"""The project's extensions of typer, shared by all commands.

They add three things: subcommands that are imported only when used, option sets that many commands
share, and options in front of the subcommand.
"""

from __future__ import annotations

import contextlib
import difflib
import functools
import importlib
import inspect
import re
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Final, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup, TyperOption
from typer.main import get_group

from neuro.cli import exit_codes
from neuro.cli.error_output import escaping_output, print_error

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

_NEGATIVE_NUMBER: Final = re.compile(r"-[0-9.]+", re.ASCII)
_TAKE_A_NAME: Final = ("--endpoints", "--admin", "--config", "-c", "--token-file", "--if-value")
"""Options whose value may equal the name of a subcommand, as in `--endpoints cluster`."""
_PRINT_REMOTE_TEXT: Final = ("ctl", "doctor", "join", "up")


def fail(message: str, hint: str = "", code: int = exit_codes.USAGE) -> NoReturn:
    """Print an error and its fix on stderr, and exit with `code`."""
    print_error(message, hint)
    raise typer.Exit(code)


def require_one_of(options: Mapping[str, object]) -> None:
    """Fail unless exactly one of the options is set, that is, neither None nor False."""
    if sum(value is not None and value is not False for value in options.values()) != 1:
        fail("expected exactly one of " + ", ".join(f"`{name}`" for name in options))


@dataclass(frozen=True, slots=True)
class Shared:
    """Marks a parameter that stands for a set of options, like `Depends` in FastAPI.

    For `node: Annotated[AdminClient, Shared(build)]`, the command gets the options that `build`
    declares, and `node` receives the result of `build`.
    """

    build: Callable[..., object]


def _expand_shared(function: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command so that typer sees the options behind its `Shared` parameters."""
    parameters: dict[str, inspect.Parameter] = {}
    builders = {}
    for name, parameter in _get_parameters(function).items():
        marker = getattr(parameter.annotation, "__metadata__", [None])[0]
        if isinstance(marker, Shared):
            builders[name] = marker.build
            parameters |= _get_parameters(marker.build)
        else:
            parameters[name] = parameter

    @functools.wraps(function)
    def run(**values: Any) -> None:
        built = {
            name: build(**{option: values[option] for option in _get_parameters(build)})
            for name, build in builders.items()
        }
        arguments = values | built
        function(**{name: arguments[name] for name in _get_parameters(function)})

    keywords = [each.replace(kind=each.KEYWORD_ONLY) for each in parameters.values()]
    run.__signature__ = inspect.Signature(keywords)  # type: ignore[attr-defined]
    run.__annotations__ = {}
    return run


@functools.cache
def _get_parameters(function: Callable[..., object]) -> Mapping[str, inspect.Parameter]:
    return inspect.signature(function, eval_str=True).parameters


def _escape_markup(text: str | None) -> str | None:
    """Keep rich from taking `[site.cache]` for a style tag."""
    return text and text.replace("[", "\\[")


def _prepare_help(command: TyperCommand | TyperGroup) -> None:
    """Treat help as plain text, and let rich wrap its paragraphs to the terminal's width."""
    command.help = _escape_markup(re.sub(r"(?<=\S)\n(?=\S)", " ", command.help or ""))
    command.epilog = _escape_markup(command.epilog)
    parameter: Any
    for parameter in command.params:
        parameter.help = _escape_markup(parameter.help)


def _find_closest(name: str, known: Sequence[str], cutoff: float = 0.6) -> str | None:
    return next(iter(difflib.get_close_matches(name, known, n=1, cutoff=cutoff)), None)


def format_examples(examples: Sequence[str]) -> str:
    """Format command lines, given without the program's name, for the end of a help page."""
    return "\n".join(["Examples:", *(f"$ neurocache {example}" for example in examples)])


class Command(TyperCommand):
    """A command that accepts negative numbers as arguments."""

    examples: ClassVar[Sequence[str]] = ()

    def __init__(self, name: str | None, **settings: Any) -> None:
        super().__init__(name, **settings)
        _prepare_help(self)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Separate options from arguments, then parse."""
        if ctx.resilient_parsing or ctx.ignore_unknown_options:
            return super().parse_args(ctx, args)
        takes_value = {
            name: not option.is_flag
            for option in self.get_params(ctx)
            if isinstance(option, TyperOption)
            for name in (*option.opts, *option.secondary_opts)
        }
        options, arguments, rest = list[str](), list[str](), iter(args)
        for arg in rest:
            name, equals, value = arg.partition("=")
            is_number = _NEGATIVE_NUMBER.fullmatch(arg) and arg not in takes_value  # Not `top -1`.
            if arg == "--":
                arguments += rest
            elif arg == "-" or not arg.startswith("-") or is_number:
                arguments.append(arg)
            else:
                is_short = not arg.startswith("--") and arg[:2] in takes_value  # `-ojson`
                if name not in takes_value and not is_short:
                    self._reject_option(ctx, name)
                options.append(name + equals + value)
                if takes_value.get(name) and not equals:
                    if (following := next(rest, None)) is None:
                        fail(f"missing value for `{name}`", f"{ctx.command_path} --help")
                    options.append(following)
        return super().parse_args(ctx, [*options, "--", *arguments] if arguments else options)

    def suggest_option(self, name: str, known: Sequence[str]) -> str | None:
        """Return the option that was probably meant by the unknown option `name`."""
        return _find_closest(name, known, cutoff=0.7)

    def _reject_option(self, ctx: Any, name: str) -> NoReturn:
        known = [each for option in self.params for each in option.opts if each.startswith("-")]
        hint = self.suggest_option(name, known)
        if name == "--endpoints" and "--admin" in known:
            hint = "`--admin HOST:PORT`: this command uses the admin API of one node"
        elif name == "--admin" and "--endpoints" in known:
            hint = "`--endpoints HOST:PORT,...`: this command uses the key-value API"
        elif name in ("--listen", "--bind", "--port") and "--edge" in known:
            hint = "`--edge HOST:PORT`, the address for client connections"
        elif hint is None:
            hint = f"{ctx.command_path} --help"
            if any(option.param_type_name == "argument" for option in self.params):
                hint += f", or `-- {name}` if it is an argument"
        with escaping_output():
            fail(f"unknown option `{name}` for `{ctx.command_path}`", hint)

    def invoke(self, ctx: Any) -> Any:
        """Run the command; text from a server must not be able to control the terminal."""
        is_remote = ctx.find_root().invoked_subcommand in _PRINT_REMOTE_TEXT
        with escaping_output() if is_remote else contextlib.nullcontext():
            try:
                return super().invoke(ctx)
            finally:
                # Report a full disk or a closed pipe now, not at exit. A daemon may have no stdout.
                if sys.stdout is not None:
                    sys.stdout.flush()


class Group(TyperGroup):
    """A group that imports subcommands on demand and accepts their options in front of them."""

    lazy: ClassVar[Mapping[str, Mapping[str, str]]] = {}
    """Help panel -> subcommand -> the module below `neuro.cli` whose `app` defines it."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        _prepare_help(self)

    def list_commands(self, ctx: Any) -> list[str]:  # noqa: ARG002
        """Return the names in the order of the help page."""
        lazy = [name for panel in self.lazy.values() for name in panel]
        return list(dict.fromkeys([*lazy, *self.commands]))

    def get_command(self, ctx: Any, cmd_name: str) -> Any:  # noqa: ARG002
        """Return a subcommand, importing its module if necessary."""
        for panel, modules in self.lazy.items():
            if cmd_name in modules and cmd_name not in self.commands:
                module = importlib.import_module(f"neuro.cli.{modules[cmd_name]}")
                command = module.app.build(cmd_name)
                command.rich_help_panel = panel
                self.add_command(command)
        return self.commands.get(cmd_name)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move leading options behind the subcommand."""
        names = {"help", *self.list_commands(ctx)}
        leading, rest = list[str](), list(args)
        while rest and rest[0].startswith("-"):
            leading.append(option := rest.pop(0))
            has_value = "=" in option or (len(option) > 2 and not option.startswith("--"))
            if has_value or option in ("--", "--json", *ctx.help_option_names):
                continue
            is_value = rest and rest[0] not in names and not rest[0].startswith("-")
            if is_value or (option in _TAKE_A_NAME and names & set(rest[1:])):
                leading.append(rest.pop(0))
        if rest[:1] == ["help"]:
            return self.parse_args(ctx, [*leading, *rest[1:], "--help"])
        if not rest:
            own = {name for option in self.get_params(ctx) for name in option.opts}
            if not ctx.resilient_parsing and not own & set(leading):
                # Keep stdout clean: a script that omits the subcommand must not read help as data.
                with contextlib.redirect_stdout(sys.stderr):
                    typer.echo(ctx.get_help())
                raise typer.Exit(exit_codes.USAGE)
            return super().parse_args(ctx, [option for option in leading if option in own])
        leading = [option for option in leading if option != "--"]
        return super().parse_args(ctx, [rest[0], *leading, *rest[1:]])

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the subcommand, or fail with the closest name."""
        if not ctx.resilient_parsing and self.get_command(ctx, args[0]) is None:
            with escaping_output():
                fail(f"unknown command `{args[0]}`", self.suggest(ctx, args[0]))
        return super().resolve_command(ctx, args)

    def suggest(self, ctx: Any, name: str) -> str:
        """Return the command line that was probably meant by an unknown subcommand."""
        names = self.list_commands(ctx)
        groups = [
            group.name
            for group in (self.get_command(ctx, each) for each in names)
            if isinstance(group, Group) and name in group.list_commands(ctx)
        ]
        if len(groups) == 1:
            return f"{ctx.command_path} {groups[0]} {name}"
        return f"{ctx.command_path} {_find_closest(name, names) or '--help'}"


class App(typer.Typer):
    """A typer application whose commands and groups use the classes above."""

    def __init__(self, **settings: Any) -> None:
        # Pretty tracebacks can show local variables, which include tokens and keys.
        defaults: dict[str, Any] = {"cls": Group, "add_completion": False}
        super().__init__(**defaults | settings, pretty_exceptions_enable=False)

    def command(  # type: ignore[override]
        self,
        name: str,
        *,
        examples: Sequence[str] = (),
        cls: type[Command] = Command,
        **settings: Any,
    ) -> Callable[[Callable[..., None]], Callable[..., None]]:
        """Register a command.

        Args:
            examples: Command lines for the help page, without the program's name.
        """
        subclass = type(cls.__name__, (cls,), {"examples": examples})
        epilog = format_examples(examples) if examples else None
        register = super().command(name, cls=subclass, epilog=epilog, **settings)

        def decorate(function: Callable[..., None]) -> Callable[..., None]:
            register(_expand_shared(function))
            return function

        return decorate

    def group(self, name: str, help: str, **settings: Any) -> App:  # noqa: A002
        """Add a group of subcommands and return it."""
        group = App(help=help, **settings)
        self.add_typer(group, name=name)
        return group

    def build(self, name: str) -> Any:
        """Build one command or group. Building all of them would slow down every start."""
        only = App()
        only.registered_commands = [each for each in self.registered_commands if each.name == name]
        only.registered_groups = [each for each in self.registered_groups if each.name == name]
        return get_group(only).commands[name]
