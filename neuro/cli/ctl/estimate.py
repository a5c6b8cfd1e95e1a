"""`neurocache ctl predict estimate`: what each mechanism would gain, from access logs."""

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from neuro.cli import exit_codes
from neuro.cli.ctl.options import Output
from neuro.cli.ctl.training_subprocess import run_job
from neuro.cli.option_value_parsers import duration, duration_ms, parser_for
from neuro.cli.output_formats import print_json
from neuro.cli.typer_extensions import App, fail
from neuro.util.units import format_duration_ms

_STEPS: Final = {
    "read": "reading logs",
    "simulate": "simulating",
    "training": "training GPT-2",
    "evaluating": "testing GPT-2",
}
_CLIENTS_MIN: Final = 20
"""With fewer addresses, a log is probably from behind a proxy."""

app = App()


@app.command(
    "estimate",
    examples=[
        "ctl predict estimate /var/log/nginx/access.log*",
        "ctl predict estimate access.log --ttl 1m --outdated-max 1/200",
    ],
)
def estimate(
    *,
    logs: Annotated[
        list[Path],
        typer.Argument(
            metavar="ACCESS_LOG...",
            readable=False,
            help="Access logs of nginx, Apache, Caddy or NeuroCache, optionally gzipped.",
        ),
    ],
    ttl_ms: Annotated[
        int, typer.Option("--ttl", metavar="DURATION", parser=duration_ms, help="TTL of pages.")
    ] = duration("5m"),
    asset_ttl_ms: Annotated[
        int,
        typer.Option(
            "--asset-ttl", metavar="DURATION", parser=duration_ms, help="TTL of all other files."
        ),
    ] = duration("1d"),
    outdated_max: Annotated[
        str, typer.Option("--outdated-max", metavar="1/N", help="Staleness budget to simulate.")
    ] = "1/1000",
    should_train: Annotated[
        bool,
        typer.Option("--train", help="Also fine-tune and evaluate GPT-2, which takes minutes."),
    ] = False,
    output: Output,
) -> None:
    """Estimate from access logs what prefetching, a staleness budget and a recipe would gain.

    Simulates the latest 200,000 requests with each mechanism, and with stale-while-revalidate for
    comparison. Needs no running node.
    """
    from neuro.config.value_types import ONE_IN  # noqa: PLC0415 (keeps the start of `ctl` fast)

    one_in = parser_for(ONE_IN.parse)(outdated_max)
    if not one_in or min(ttl_ms, asset_ttl_ms) < 1_000:
        fail("nothing to estimate: expected TTLs of at least 1s, and a budget such as `1/1000`")
    args = [f"--ttl-s={ttl_ms / 1_000}", f"--asset-ttl-s={asset_ttl_ms / 1_000}"]
    args += ["--train"] * should_train
    last = run_job("estimate", [*args, f"--one-in={one_in}", "--", *map(str, logs)], _STEPS, 0)
    if "report" not in last:
        message = last.get("error") or f"the simulation exited with code {last['status']}"
        fail(message, code=exit_codes.FAILED)
    if output in ("json", "jsonl"):
        print_json(output, last["report"])
        return
    print(
        f"TTL of pages {format_duration_ms(ttl_ms)}, of other files "
        f"{format_duration_ms(asset_ttl_ms)}; staleness budget 1 in {one_in:,}"
    )
    print("\n".join(_describe(last["report"])))


def _describe(report: dict[str, Any]) -> Iterator[str]:
    requests, pages = report["requests"], report["page_views"]
    yield (
        f"{requests:,} requests with {pages:,} page views by people in "
        f"{report['duration_s'] / 3_600:,.1f} h,\n"
        f"from {report['lines']:,} lines ({report['bad_lines']:,} unparsable)\n"
    )
    yield f"{'':27}{'page views':>16}{'outdated':>12}{'origin':>11}"
    yield f"{'':27}{'without a wait':>16}{'page views':>12}{'requests':>11}"
    for row in report["rows"]:
        growth = row["origin_requests"] / report["rows"][0]["origin_requests"] - 1
        yield (
            f"{row['title']:27}{1 - row['page_waits'] / pages:16.1%}"
            f"{row['outdated'] / pages:12.2%}{row['origin_requests']:11,}"
            + (f" ({growth:+.0%})" if round(growth, 2) else "")
        )
    yield "\nThe simulation takes every successful GET as cacheable, and a lasting new size as a"
    yield f"change of content ({report['changes']:,} changes). The recipe assumes a sitemap."
    for model in report["models"]:
        yield f"\n{model['title']} would {'' if model['is_better'] else 'not '}be activated:"
        yield textwrap.indent(textwrap.fill(model["summary"], 78), "  ")
    if not report["models"]:
        yield "Add `--train` to evaluate GPT-2."
    if report["clients"] < _CLIENTS_MIN:
        yield f"Prefetching needs the addresses of clients, and the log has {report['clients']}."
