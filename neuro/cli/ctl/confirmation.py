"""The prompt before a command that destroys data."""

import sys

from neuro.cli import exit_codes
from neuro.cli.typer_extensions import fail


def require_confirmation(effect: str, question: str, *, undone: str) -> None:
    """Show the effect of a command, and exit unless the operator confirms it on a terminal.

    Args:
        undone: The participle for the message "nothing was ...", such as `deleted`.
    """
    if not sys.stdin.isatty():
        fail(f"{effect}. Nothing was {undone}", "add `--yes` if that is intended")
    print(f"{effect}\n{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        fail(f"nothing was {undone}", code=exit_codes.FAILED)
