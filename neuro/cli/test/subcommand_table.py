"""`neurocache test`: the table of subcommands, whose modules are imported when they are used."""

from typing import Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.typer_extensions import App, Group, fail, format_examples
from neuro.errors import NeuroCacheError

_PANELS: Final = {
    "Cluster": dict.fromkeys(("start", "status", "stop"), "test.cluster"),
    "Checks and measurements": {
        "test": "test.correctness_checks",
        "bench": "test.bench",
        "monitor": "test.monitor",
    },
}
_EXAMPLES: Final = (
    "test start --demo",
    "test start -n 3",
    "test status",
    "test test",
    "test bench --duration 60 --workload hits",
    "test stop --node leader",
    "test stop",
)


class _TestGroup(Group):
    lazy = _PANELS

    def invoke(self, ctx: Any) -> None:
        try:
            super().invoke(ctx)
        except NeuroCacheError as error:
            code = exit_codes.NOT_FOUND if error.code == "no_such_cluster" else exit_codes.FAILED
            fail(error.message, getattr(error, "hint", ""), code)


app = App()
test = app.group(
    "test",
    "Run, check and benchmark a test cluster on this host.\n\n"
    "A cluster's files are in neurocache/clusters/NAME under $XDG_STATE_HOME or ~/.local/state.",
    cls=_TestGroup,
    epilog=format_examples(_EXAMPLES),
)


@test.command(
    "role",
    hidden=True,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
def role(args: list[str]) -> None:
    """Run an internal helper process, such as the demo origin or a load generator."""
    from neuro.testbed.helper_entry_points import run_role  # noqa: PLC0415 (slow import)

    raise typer.Exit(run_role(args))
