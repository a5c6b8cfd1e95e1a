"""`neurocache test`: its verbs, their options and examples.

Owns the command line. What a verb does stands in the module beside this one that it names;
those are loaded when the verb runs.
"""

from __future__ import annotations

import argparse
import importlib
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.words import argument
from neuro.cli.messages import print_error
from neuro.cli.rows import FORMATS
from neuro.cli.words import Habits, Parser, arrange
from neuro.errors import NeuroCacheError, UnitError
from neuro.units import format_size_bytes, parse_duration_ms, parse_size_bytes

if TYPE_CHECKING:
    from collections.abc import Sequence

_EPILOG: Final = """\
examples:
  neurocache test start -n 3                     # default ports; says the commands that it runs
  neurocache test start -n 3 --name other --auto-ports --faults
  neurocache test status
  neurocache test test                           # PASS or FAIL, exit code 1 on FAIL
  neurocache test bench --duration 60 --workload hits
  neurocache test bench --workload kv --rate 2000 --target 'p99<20ms' --target 'errors=0'
  neurocache test bench --workload trace access.log -o json
  neurocache test replay access.log --ttl 5m     # your own visitors, prediction off and on
  neurocache test fault kill leader && neurocache test fault heal
  neurocache test logs 2 -f
  neurocache test monitor start && sleep 60 && neurocache test monitor stop
  neurocache test demo                           # all of it in a minute, on a cluster of its own
  neurocache test stop

A cluster lies in neurocache/clusters/NAME below $XDG_STATE_HOME or ~/.local/state.
docs/guides/cluster/local-test-cluster.md tells more
"""
_FAULTS: Final = ("kill", "pause", "partition", "slow-disk", "heal")
WORKLOADS: Final = ("hits", "mixed", "kv", "zipf", "trace")


def main(words: Sequence[str]) -> int:
    """Runs one verb; the exit code."""
    if words and words[0] == "role":
        from neuro.testbed.roles import run_role  # noqa: PLC0415 (a process of its own)

        return run_role(words[1:])
    parser = make_parser()
    options = parser.parse_args(arrange(parser, words, Habits()))
    module = importlib.import_module(f"neuro.cli.test.{options.module}")
    try:
        code: int = getattr(module, options.function)(options)
        return code
    except NeuroCacheError as error:
        print_error(error.message, getattr(error, "hint", ""))
        return exit_codes.NOT_FOUND if error.code == "no_such_cluster" else exit_codes.FAILED


def make_parser() -> Parser:
    """All verbs."""
    parser = Parser(
        prog="neurocache test",
        description="Try, measure and break a cluster on this machine",
        epilog=_EPILOG,
        allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")

    def add(name: str, module: str, function: str, text: str) -> Any:
        verb = verbs.add_parser(
            name, help=text, description=text[:1].upper() + text[1:], allow_abbrev=False
        )
        verb.set_defaults(module=module, function=function)
        verb.add_argument("--name", help="the cluster; not needed when there is only one")
        return verb

    _add_start(add("start", "cluster", "run_start", "start a cluster of real nodes"))
    verb = add("status", "cluster", "run_status", "a row for each node")
    verb.add_argument("-o", "--output", choices=FORMATS)
    verb = add("test", "checks", "run_test", "check that the cluster keeps its promises")
    verb.add_argument("--seed", type=int, default=0, help="of what clients do (0: any)")
    verb.add_argument("--quick", action="store_true", help="without the faults that take long")
    verb.add_argument("-o", "--output", choices=("plain", "json"), default="plain")
    verb = add("demo", "demo", "run_verb", "a minute with a cluster of its own and a trace")
    verb.add_argument("--trace", metavar="FILE", default="", help="your own log instead")
    verb.add_argument("--keep", action="store_true", help="leave the cluster running")
    verb.add_argument("--seed", type=int, default=0, help="of what clients do (0: any)")
    verb.add_argument("-o", "--output", choices=("plain", "json"), default="plain")
    _add_bench(add("bench", "bench", "run_bench", "measure rates and latencies"))
    _add_replay(add("replay", "replay", "run_verb", "what prediction does for your own log"))
    verb = add("fault", "cluster", "run_fault", "break something, or `heal` everything")
    verb.add_argument("kind", choices=_FAULTS)
    verb.add_argument("node", nargs="?", default="leader", help="1, 2, ... or leader (default)")
    verb.add_argument("--delay", type=int, default=200, metavar="MS", help="of slow-disk")
    verb = add("logs", "cluster", "run_logs", "what a node has written")
    verb.add_argument("part", nargs="?", default="", help="1, 2, ..., origin or relays; else all")
    verb.add_argument("-f", "--follow", action="store_true", help="go on as it grows")
    verb.add_argument("-n", "--lines", type=int, default=20, help="of each (default: 20)")
    verb = add("monitor", "monitor", "run_verb", "watch a cluster in the background")
    verb.add_argument("action", choices=("start", "stop"), help="stop says what was seen")
    verb.add_argument("--interval", type=float, default=1.0, metavar="SECONDS")
    verb.add_argument("-o", "--output", choices=("plain", "json"), default="plain")
    verb = add("stop", "cluster", "run_stop", "stop a cluster and delete its data")
    verb.add_argument("--all", action="store_true", help="every cluster of this user")
    return parser


def _add_start(verb: argparse.ArgumentParser) -> None:
    verb.add_argument("-n", "--nodes", type=int, default=3, metavar="N", help="1 to 9 (default: 3)")
    verb.add_argument("--auto-ports", action="store_true", help="free ports, not the default ones")
    verb.add_argument("--transport", choices=("tcp", "quic"), default="tcp", help="between members")
    origins = verb.add_mutually_exclusive_group()
    origins.add_argument("--origin", metavar="URL", default="", help="stand in front of this")
    origins.add_argument(
        "--demo-origin", action="store_true", help="an origin that comes along (the default)"
    )
    verb.add_argument(
        "--memory",
        type=_size,
        default="64MiB",
        metavar="SIZE",
        help="of each node (default: 64MiB)",
    )
    verb.add_argument(
        "--faults", action="store_true", help="relays between members, for partition and slow-disk"
    )


def _add_bench(verb: argparse.ArgumentParser) -> None:
    verb.add_argument("--duration", type=float, default=60.0, metavar="SECONDS")
    verb.add_argument("--workload", nargs="+", default=["hits"], metavar=("NAME", "FILE"),
                      help=f"{', '.join(WORKLOADS)} FILE (default: hits)")  # fmt: skip
    verb.add_argument("--rate", type=float, default=0.0, metavar="N",
                      help="requests due a second (default: as many as are answered)")  # fmt: skip
    verb.add_argument("--connections", type=int, default=0, metavar="N",
                      help="of all workers (default: 32 for each node)")  # fmt: skip
    verb.add_argument("--workers", type=int, default=1, metavar="N", help="processes that ask")
    verb.add_argument("--warmup", type=float, default=1.0, metavar="SECONDS")
    verb.add_argument("--target", action="append", default=[], metavar="RULE",
                      help="like 'p99<5ms', 'rate>10000', 'errors=0', 'hit_ratio>0.9'")  # fmt: skip
    verb.add_argument("--seed", type=int, default=1, help="of what is asked for")
    verb.add_argument("-o", "--output", choices=("plain", "json"), default="plain")


def _add_replay(verb: argparse.ArgumentParser) -> None:
    verb.add_argument("log", metavar="LOG", help="an access log: Common, Combined or JSON")
    verb.add_argument("--ttl", type=_duration, default=300_000, metavar="TIME",
                      help="how long objects are fresh, in its time (default: 5m)")  # fmt: skip
    verb.add_argument("--latency", type=_duration, default=100, metavar="TIME",
                      help="until the origin answers (default: 100ms)")  # fmt: skip
    verb.add_argument("--speed", type=float, default=0.0, metavar="N",
                      help="times as fast as the log (default: lifetimes of 5 s)")  # fmt: skip
    verb.add_argument("--warm", type=int, default=70, metavar="PERCENT", choices=range(100),
                      help="of the log that only teaches (default: 70)")  # fmt: skip
    verb.add_argument("--limit", type=int, default=1_000_000, metavar="N", help="requests at most")
    verb.add_argument("--memory", type=_size, default="64MiB", metavar="SIZE", help="of the node")
    verb.add_argument("-o", "--output", choices=("plain", "json"), default="plain")
    verb.add_argument("--json", dest="output", action="store_const", const="json",
                      help="the same as `-o json`")  # fmt: skip


@argument
def _duration(text: str) -> int:
    return parse_duration_ms(text)


@argument
def _size(text: str) -> str:
    size_bytes = parse_size_bytes(text)
    if size_bytes <= 0:
        raise UnitError(f"`{text}` is no memory", text=text)
    return format_size_bytes(size_bytes)
