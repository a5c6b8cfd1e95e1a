"""Options that several subcommands of `neurocache test` share."""

from typing import Annotated, Literal

import typer

from neuro.cli.option_value_parsers import parser_for
from neuro.cli.typer_extensions import Shared
from neuro.util.units import format_size_bytes, parse_size_bytes


def _normalize_memory(text: str) -> str:
    size_bytes = parse_size_bytes(text)
    if size_bytes <= 0:
        raise typer.BadParameter(f"expected a size greater than 0, got `{text}`")
    return format_size_bytes(size_bytes)


def _choose_output(
    *,
    output_format: Annotated[
        Literal["plain", "json"],
        typer.Option("--output", "-o", metavar="FORMAT", help="Output format: `plain` or `json`."),
    ] = "plain",
    as_json: Annotated[bool, typer.Option("--json", help="Short for `--output json`.")] = False,
) -> str:
    return "json" if as_json else output_format


ReportFormat = Annotated[str, Shared(_choose_output)]
NameOption = Annotated[
    str | None,
    typer.Option(
        "--name", metavar="NAME", help="Name of the cluster. Not needed if there is only one."
    ),
]
MemoryOption = Annotated[
    str,
    typer.Option(
        "--memory",
        metavar="SIZE",
        parser=parser_for(_normalize_memory, "size"),
        help="Cache memory of each node.",
    ),
]
SeedOption = Annotated[
    int,
    typer.Option("--seed", metavar="N", help="Random seed for the clients. 0 chooses a new one."),
]
