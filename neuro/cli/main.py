"""Entry point and root command of `neurocache`.

Each command lives in a module that is imported only when the command is used. `ctl` runs in loops
and health checks, and must not pay for importing the server.
"""

from __future__ import annotations

import gc
import importlib
import os
import sys
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer
from typer.main import get_command

import neuro
from neuro.cli import exit_codes
from neuro.cli.error_output import escaping_output, print_error
from neuro.cli.typer_extensions import App, Command, Group, fail, format_examples
from neuro.util.system_trust_store import export_trust_store

if TYPE_CHECKING:
    from collections.abc import Sequence

_GC_THRESHOLD: Final = 50_000
"""With Python's default (700), garbage collection takes 1/10 of a node's start time."""
_EXAMPLES: Final = (
    "serve --origin http://127.0.0.1:9000",
    "config validate neurocache.toml",
    "ctl status",
    'ctl health || echo "not ready"',
    "test start -n 3",
)
_SUGGESTIONS: Final = {
    "run": "serve",
    "start": "serve",
    "server": "serve",
    "reverse-proxy": "serve --origin URL",
    "reload": "ctl config reload",
    "info": "doctor",
    "version": "--version",
    "validate": "config validate FILE",
    "stop": "ctl --help; to stop a node, press Ctrl-C or run `kill PID`",
}
"""Commands of Caddy, etcd and similar programs, and their equivalents."""
SUMMARIES: Final = {
    "serve": "Run a node: a caching reverse proxy in front of your origin.",
    "up": "Create a cluster on this host, enable HTTPS, install the service and print join "
    "commands.",
    "join": "Add this host to a cluster with a join token, and install the service.",
    "ctl": "Inspect and control a running node or cluster.",
    "config": "Create, show and validate a configuration file.",
    "doctor": "Check this host and its node for problems, and suggest fixes.",
    "test": "Run, check and benchmark a test cluster on this host.",
    "licenses": "Print the licenses of bundled third-party software.",
}
"""The first paragraph of each command's help. Importing all commands to list them takes 0.4 s."""


class _RootGroup(Group):
    lazy = {
        "Run": {"serve": "serve", "up": "setup.up", "join": "setup.join"},
        "Operate": {
            "ctl": "ctl.subcommand_table",
            "config": "local.config",
            "doctor": "local.doctor",
            "test": "test.subcommand_table",
        },
        "About": {"licenses": "licenses"},
    }

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        # `neurocache --origin URL` was probably meant for `serve`.
        own = {name for option in self.get_params(ctx) for name in option.opts}
        is_known = set(args) & {"help", *own, *self.list_commands(ctx)}
        if args and args[0].startswith("-") and not is_known and not ctx.resilient_parsing:
            with escaping_output():
                fail("missing command", f"neurocache serve {args[0]}")
        return super().parse_args(ctx, args)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        self._add_placeholders()
        super().format_help(ctx, formatter)

    def shell_complete(self, ctx: Any, incomplete: str) -> list[Any]:
        self._add_placeholders()
        return super().shell_complete(ctx, incomplete)

    def _add_placeholders(self) -> None:
        """Let the commands be listed without importing them. The program exits afterwards."""
        for panel, names in self.lazy.items():
            for name in names:
                self.add_command(Command(name, help=SUMMARIES[name], rich_help_panel=panel))

    def suggest(self, ctx: Any, name: str) -> str:
        if name in _SUGGESTIONS:
            return f"neurocache {_SUGGESTIONS[name]}"
        if name in self.get_command(ctx, "ctl").list_commands(ctx):
            return f"neurocache ctl {name}"
        return super().suggest(ctx, name)


app = App(
    cls=_RootGroup,
    add_completion=True,
    context_settings={"help_option_names": ["--help", "-h"]},
    epilog="\n".join(
        [
            format_examples(_EXAMPLES),
            "\nExit codes:",
            *(f"{code:<3}  {meaning}" for code, meaning in exit_codes.MEANINGS.items()),
        ]
    ),
)


@app.command(
    "train-job",
    hidden=True,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
def run_train_job(
    job: Literal["eviction", "gpt"],
    args: Annotated[list[str] | None, typer.Argument()] = None,
) -> None:
    """Run a training job in this process, passing the remaining arguments to it.

    A node and `ctl` start their training processes this way.
    """
    importlib.import_module("neuro.features.learning.train.job_reporting").make_expendable()
    module = importlib.import_module(
        f"neuro.features.learning.train.{job}_job"
    )  # May load PyTorch.
    raise typer.Exit(int(module.main(args or [])))


def render_completion(shell: str) -> str:
    """Return typer's completion script for a shell."""
    from typer._completion_shared import get_completion_script  # noqa: PLC0415

    variable = "_NEUROCACHE_COMPLETE"
    return get_completion_script(prog_name="neurocache", complete_var=variable, shell=shell)


def _exit_with_version(is_set: bool) -> None:
    if is_set:
        print(f"neurocache {neuro.__version__}")
        raise typer.Exit


@app.callback()
def _root(
    *,
    _version: Annotated[
        bool,
        typer.Option(
            "--version", "-V", "-v", callback=_exit_with_version, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    """NeuroCache is a self-hosted CDN and caching reverse proxy."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    gc.set_threshold(_GC_THRESHOLD)
    export_trust_store()
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # Closed by the caller, as in `neurocache ... >&-`.
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115
    args = list(sys.argv[1:] if arguments is None else arguments) or ["--help"]
    try:
        code = get_command(app).main(args, prog_name="neurocache", standalone_mode=False)
    except typer.TyperException as error:
        _print_usage_error(error)
        return error.exit_code
    except typer.Abort:
        return exit_codes.FAILED
    except SystemExit as error:
        # Typer exits by itself after shell completion and on a broken pipe (`... | head -1`).
        return int(error.code or 0)
    return int(code or exit_codes.OK)


def _print_usage_error(error: typer.TyperException) -> None:
    """Print typer's errors in the format of all others. A printed help page has no message."""
    ctx = getattr(error, "ctx", None)
    if message := error.format_message():
        with escaping_output():
            hint = f"{ctx.command_path if ctx else 'neurocache'} --help"
            print_error(message[0].lower() + message[1:].removesuffix("."), hint)


if __name__ == "__main__":
    sys.exit(main())
