"""Entry point: chooses the command before anything heavy is imported.

Owns the list of commands and its help. `ctl` has to answer in milliseconds, and what a node is made
of takes longer than that to load; so the first word decides what is loaded at all.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import sys
from typing import TYPE_CHECKING

import neuro
from neuro.cli import exit_codes
from neuro.cli.messages import escaping_output, print_error, suggest

if TYPE_CHECKING:
    from collections.abc import Sequence

_MODULES = {
    "serve": "serve",
    "up": "machine.up",
    "join": "machine.join",
    "ctl": "ctl.command",
    "test": "test.command",
    "doctor": "local.doctor",
    "info": "local.info",
    "config": "local.config",
    "completion": "pages.completion",
    "manpage": "pages.manual",
    "licenses": "pages.licenses",
}
"""Where each command stands below this package; loaded when it is asked for, and no other."""
COMMANDS = (*_MODULES, "version")
_PRINT_REMOTE_TEXT = ("ctl", "doctor", "info", "join", "up")
_OTHER_NAMES = {
    "run": "serve",
    "start": "serve",
    "server": "serve",
    "reverse-proxy": "serve --origin URL",
    "reload": "ctl config reload",
    "validate": "config validate FILE",
    "stop": "ctl --help; a node ends with Ctrl-C, or `kill PID`",
}
"""Commands of Caddy, etcd and others."""

_HELP = """\
NeuroCache {version}: a caching edge for any HTTP origin

usage: neurocache COMMAND [OPTIONS]

commands:
  serve       run a node
  up          make this machine the first of a CDN, with https, for good
  join        add this machine to one, with the line that a member has printed
  ctl         ask a node or a cluster: status, health, put, get, scan, watch, members, ...
  test        try, measure and break a cluster on this machine
  doctor      look for what keeps a node from working well, and what mends it
  info        every path and address in use
  config      write, show and check a configuration file
  completion  print completions for bash, zsh or fish
  manpage     write the manual pages
  licenses    print the licenses of bundled third-party software
  version     print the version

examples:
  neurocache serve --origin http://127.0.0.1:9000
  neurocache serve --config neurocache.toml --check-config
  neurocache ctl status
  neurocache ctl health || echo "not ready"
  neurocache test start -n 3

exit codes:
{exit_codes}

`neurocache COMMAND --help` tells more"""

_GC_THRESHOLD = 50_000
"""With Python's own (700), a tenth of a node's start is a search for garbage among modules."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the program; its exit code."""
    gc.set_threshold(_GC_THRESHOLD)
    words = list(sys.argv[1:] if arguments is None else arguments)
    # `neurocache --config FILE serve`: the command comes first here, its options behind it.
    at = next((at for at, word in enumerate(words) if word in COMMANDS), 0)
    if words and not words[0].startswith("-"):
        at = 0
    command = words.pop(at) if words else "--help"
    try:
        return _run(command, words)
    except BrokenPipeError:
        # The reader has left (`neurocache ctl status | head -1`): nothing to say, nobody to tell.
        sys.stderr.close()
        return exit_codes.FAILED
    except KeyboardInterrupt:
        return 130


def _run(command: str, words: list[str]) -> int:
    if command == "help" and words and words[0] in COMMANDS:
        command, words = words[0], [*words[1:], "--help"]
    if command in ("--help", "-h", "help"):
        print(_make_help())
        return exit_codes.OK
    if command in ("--version", "-V", "-v", "version"):
        print(f"neurocache {neuro.__version__}")
        return exit_codes.OK
    if command in _MODULES:
        module = importlib.import_module(f"neuro.cli.{_MODULES[command]}")
        with escaping_output() if command in _PRINT_REMOTE_TEXT else contextlib.nullcontext():
            code: int = module.main(words)
        return code
    print_error(f"unknown command `{command}`", _guess(command))
    return exit_codes.USAGE


def _guess(command: str) -> str:
    """What was probably meant: an option of `serve`, another program's word, a verb of `ctl`."""
    if command.startswith("-"):
        return f"neurocache serve {command}"
    if command in _OTHER_NAMES:
        return f"neurocache {_OTHER_NAMES[command]}"
    from neuro.cli.ctl.examples import EXAMPLES  # noqa: PLC0415 (only for this answer)

    if any(command == verb.split()[0] for verb in EXAMPLES):
        return f"neurocache ctl {command}"
    return suggest(command, COMMANDS, prefix="neurocache")


def _make_help() -> str:
    lines = (f"  {code:>3}  {meaning}" for code, meaning in exit_codes.MEANINGS.items())
    return _HELP.format(version=neuro.__version__, exit_codes="\n".join(lines))


if __name__ == "__main__":
    sys.exit(main())
