"""Status type and metrics of the parser."""

from __future__ import annotations

from typing import Annotated, TypedDict

from neuro.telemetry.stat_declarations import (
    Counter,
)


class Parsing(TypedDict):
    """The sandboxed worker that parses pages and manifests."""

    results: Annotated[
        dict[str, int],
        "Documents that were `parsed`, `dropped` for lack of queue space or CPU time, or that "
        "`failed`",
        Counter(
            "parser_documents",
            "Pages and manifests for the parser worker: `parsed`, `dropped` or `failed`",
            by="result",
        ),
    ]
    worker_starts: int
