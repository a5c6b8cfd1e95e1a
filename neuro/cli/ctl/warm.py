"""`neurocache ctl warm`: fetch URLs into the cache before clients request them."""

import queue
import sys
import threading
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import admin_endpoints, exit_codes
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.options import Node, Output
from neuro.cli.error_output import unescaped
from neuro.cli.output_formats import print_json
from neuro.cli.typer_extensions import App, fail
from neuro.errors import AdminRejected
from neuro.util.url_encoding import encode_url

if TYPE_CHECKING:
    from neuro.features.freshness.status import WarmResult

_FETCH_TIMEOUT_MS: Final = 60_000
"""How long a node may take for one URL, which is added to `--timeout`."""
_URL_LENGTH_MAX: Final = 8_192
"""Longer than any cache key, and within the admin API's limit on request bodies."""

app = App()


@app.command(
    "warm",
    examples=[
        "ctl warm https://example.org/ https://example.org/news/",
        "ctl warm --sitemap https://example.org/sitemap.xml",
        "ctl warm --file urls.txt --concurrency 2",
    ],
)
def warm(
    *,
    urls: Annotated[
        list[str] | None,
        typer.Argument(metavar="[URL]...", help="URL as a client requests it; `-` reads stdin."),
    ] = None,
    sitemaps: Annotated[
        list[str] | None,
        typer.Option(
            "--sitemap",
            "--file",
            metavar="SOURCE",
            help="URL or file with a sitemap, a sitemap index or one URL per line, optionally "
            "gzipped. Can be repeated.",
        ),
    ] = None,
    concurrency: Annotated[
        int, typer.Option(metavar="N", min=1, max=16, help="URLs to fetch at the same time.")
    ] = 4,
    node: Node,
    output: Output,
) -> None:
    """Fetch URLs or the pages of a sitemap into the cache.

    URLs that are fresh in the cache are not fetched again. The command lists each URL that is
    uncacheable or has failed. The exit code is 1 if any has failed.
    """
    from neuro.cli.ctl.sitemap_download import read_sitemap  # noqa: PLC0415 (slow import)

    given = [url for each in urls or () for url in (read_sitemap(each) if each == "-" else [each])]
    given += [url for source in sitemaps or () for url in read_sitemap(source)]
    if not (targets := list(dict.fromkeys(map(encode_url, given)))):
        fail("nothing to warm: expected a URL, or a `--sitemap` or `--file` that lists one")
    node = replace(node, timeout_ms=node.timeout_ms + _FETCH_TIMEOUT_MS)
    counts = dict.fromkeys(("fetched", "fresh", "uncacheable", "failed"), 0)
    problems = []
    for url, result in _show_progress(_warm_all(node, targets, concurrency), len(targets)):
        counts[result["result"]] += 1
        if result["reason"]:
            problems.append({"url": url, **result})
    if output in ("json", "jsonl"):
        print_json(output, {**counts, "problems": problems})
    else:
        for problem in problems:
            print("{result}\t{url}\t{reason}".format_map(problem))
        summary = "{fetched} fetched, {fresh} already fresh, {uncacheable} uncacheable, "
        print((summary + "{failed} failed").format_map(counts))
    if counts["failed"]:
        raise typer.Exit(exit_codes.FAILED)


def _warm_all(
    node: AdminClient, urls: Sequence[str], concurrency: int
) -> Iterator[tuple[str, WarmResult]]:
    """Yield each URL with its result, as it completes. An error of the admin API ends the run."""
    pending = iter(urls)
    done: queue.SimpleQueue[tuple[str, WarmResult] | Exception] = queue.SimpleQueue()

    def work() -> None:
        try:
            for url in pending:
                done.put((url, _warm_one(node, url)))
        except Exception as error:  # noqa: BLE001 (the caller raises it)
            done.put(error)

    # Unlike those of an executor, daemon threads do not delay Ctrl-C.
    for _ in range(concurrency):
        threading.Thread(target=work, daemon=True).start()
    for _ in urls:
        if isinstance(item := done.get(), Exception):
            raise item
        yield item


def _warm_one(node: AdminClient, url: str) -> WarmResult:
    if len(url) > _URL_LENGTH_MAX:
        return {"result": "failed", "reason": "URL too long"}
    try:
        return node.post(admin_endpoints.WARM, {"url": url})
    except AdminRejected as error:
        if not error.is_usage_error:
            raise
        return {"result": "failed", "reason": error.message}


def _show_progress(
    results: Iterator[tuple[str, WarmResult]], total: int
) -> Iterator[tuple[str, WarmResult]]:
    if not sys.stderr.isatty():
        yield from results
        return
    from rich.console import Console  # noqa: PLC0415 (only needed on a terminal)
    from rich.progress import MofNCompleteColumn, Progress  # noqa: PLC0415

    columns = (*Progress.get_default_columns(), MofNCompleteColumn())
    with Progress(*columns, console=Console(file=unescaped(sys.stderr)), transient=True) as bar:
        yield from bar.track(results, total, description="warming")
