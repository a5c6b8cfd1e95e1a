"""`neurocache test replay`: measure the effect of prediction by replaying an access log.

The requests go only to temporary nodes on this host.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.option_value_parsers import duration, duration_ms
from neuro.cli.output_formats import print_rows
from neuro.cli.test.bench import showing_progress
from neuro.cli.test.cluster import print_progress
from neuro.cli.test.options import MemoryOption, ReportFormat
from neuro.cli.typer_extensions import App
from neuro.testbed.prefetch_replay_comparison import (
    LATE_S_MAX,
    ReplayOptions,
    plan_replay,
    replay,
    to_document,
)
from neuro.util.units import format_duration_ms, format_size_rounded

_COLUMNS: Final = (
    "prediction", "hit ratio", "byte hit ratio", "origin requests", "origin bytes", "p50 ms",
    "p90 ms", "p99 ms", "prefetched", "used", "wasted bytes",
)  # fmt: skip
_DEFAULT_TTL_MS: Final = duration("5m")
_DEFAULT_LATENCY_MS: Final = duration("100ms")

app = App()


@app.command("replay", examples=["test replay access.log --ttl 5m --latency 100ms"])
def replay_log(
    *,
    log: Annotated[
        str, typer.Argument(metavar="LOG", help="Access log in Common, Combined or JSON format.")
    ],
    ttl_ms: Annotated[
        int,
        typer.Option(
            "--ttl", metavar="DURATION", parser=duration_ms, help="TTL of all objects, in log time."
        ),
    ] = _DEFAULT_TTL_MS,
    latency_ms: Annotated[
        int,
        typer.Option(
            "--latency", metavar="DURATION", parser=duration_ms, help="Origin response time."
        ),
    ] = _DEFAULT_LATENCY_MS,
    speed: Annotated[
        float,
        typer.Option(
            metavar="N", help="Speed-up factor. 0 chooses one that makes the TTL last 5 s."
        ),
    ] = 0.0,
    warm: Annotated[
        int,
        typer.Option(
            metavar="PERCENT", min=0, max=99, help="Share of the log used only for warm-up."
        ),
    ] = 70,
    limit: Annotated[
        int, typer.Option(metavar="N", help="Maximum number of requests.")
    ] = 1_000_000,
    memory: MemoryOption = "64MiB",
    output: ReportFormat,
) -> None:
    """Replay an access log with and without prediction, and compare the results."""
    wanted = ReplayOptions(
        ttl_s=ttl_ms / 1_000,
        latency_ms=latency_ms,
        speed=speed,
        warm_percent=warm,
        limit=limit,
        memory=memory,
    )
    planned = plan_replay(Path(log), wanted)
    length_s = planned[-1].at_s
    print_progress(
        f"replaying {len(planned)} requests at {wanted.pace:g}x speed, which takes "
        f"{format_duration_ms(1_000 * round(length_s))}"
    )
    with (
        tempfile.TemporaryDirectory(prefix="neurocache-replay-") as directory,
        showing_progress(length_s, "replay") as on_progress,
    ):
        results, late_s = replay(planned, wanted, Path(directory), on_progress)
    document = to_document(results, wanted, late_s)
    if output == "json":
        print(json.dumps(document, indent=2))
    else:
        print_rows("table", _COLUMNS, [_make_row(result) for result in document["runs"]])
        extra = 100 * document["extra_requests_ratio"]
        print(f"extra origin requests: {extra:.1f} per 100 client requests")
    if late_s > LATE_S_MAX:
        print_progress(
            f"requests were up to {late_s:.1f} s late; use a `--speed` below {wanted.pace:g}"
        )
    if any(result.errors for result in results):
        raise typer.Exit(exit_codes.FAILED)


def _make_row(result: dict[str, Any]) -> dict[str, str]:
    cells = {
        "prediction": result["prediction"],
        "hit ratio": f"{100 * result['hit_ratio']:.1f}%",
        "byte hit ratio": f"{100 * result['byte_hit_ratio']:.1f}%",
        "origin requests": str(result["origin_requests"]),
        "origin bytes": format_size_rounded(result["origin_bytes"]),
        "prefetched": str(result["prefetched"]),
        "used": f"{100 * result['precision']:.0f}%" if result["prefetched"] else "-",
        "wasted bytes": f"{100 * result['wasted_bytes_ratio']:.1f}%",
    }
    return cells | {f"p{part} ms": f"{result[f'p{part}_ms']:.1f}" for part in (50, 90, 99)}
