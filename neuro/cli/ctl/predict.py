"""`neurocache ctl predict`: what a node fetches before anybody asks, and whether that pays.

Owns its words and the text for people; every figure is the node's.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl.asking import add_looking_options, ask_node
from neuro.cli.messages import print_detail
from neuro.cli.rows import print_rows
from neuro.errors import AdminError
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/prediction"
_OK: Final = 200
_COLUMNS: Final = ("share", "state", "url")
_KINDS: Final = (
    ("refresh", "renewed before they expired"),
    ("next", "fetched because visitors go there next"),
    ("subresources", "fetched because a page names them"),
    ("sequences", "fetched because they are next in a sequence"),
)
_LEFT_OUT: Final = (
    ("cookie", "had a cookie that may mean a login; `site.key.ignored_cookies` names others"),
    ("bot", "came from robots, or without a `User-Agent`"),
    ("ineligible", "were no GET of a site, or had credentials or a signature"),
    ("not_stored", "got no whole answer that is stored; `neurocache ctl explain URL` says why"),
    ("private_url", "had a URL with signs of a secret, or one of `patterns.exclude`"),
    ("too_many", "were more than is looked at"),
)
_PURSES: Final = (
    ("extra_requests", "extra requests to origins"),
    ("origin_growth", "growth of what origins get"),
    ("wasted_bytes", "bytes fetched for nobody"),
)


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "predict",
        run_predict,
        "what was fetched before anybody asked, and whether it paid",
        is_local=True,
        epilog="Counts are since the start; docs/guides/prefetch/prediction.md explains them.",
    )
    verb.add_argument(
        "what",
        metavar="status | URL",
        help="all of it; or where visitors of http://HOST/PATH go next",
    )
    add_looking_options(verb)


def add_forget(verbs: Verbs) -> None:
    """Adds `forget` to the verbs about models."""
    verb = verbs.add(
        "forget", run_forget, "forget what was learned about URLs or a client", is_local=True
    )
    what = verb.add_mutually_exclusive_group(required=True)
    what.add_argument(
        "--url-prefix", metavar="URL", help="how they begin, on all nodes: http://HOST/..."
    )
    what.add_argument("--client", metavar="ADDRESS", help="what he has asked this node for")
    add_looking_options(verb)


def run_predict(options: argparse.Namespace) -> int:
    """`status`, or a URL."""
    if options.what == "status":
        return _run_status(options)
    answer = _post(options, "/next", {"url": options.what})
    if options.output in ("json", "jsonl"):
        print(json.dumps(answer, indent=2 if options.output == "json" else None))
    else:
        print_rows(options.output, _COLUMNS, map(_make_row, answer["successors"]))
    return exit_codes.OK


def run_forget(options: argparse.Namespace) -> int:
    """Drops what was learned about URLs, or from a client."""
    if options.client:
        answer = _post(options, "/forget", {"client": options.client})
        print("the client is forgotten" if answer["forgotten"] else "nothing was known of him")
        return exit_codes.OK
    answer = _post(options, "/forget", {"url_prefix": options.url_prefix})
    print(f"{answer['forgotten']} URLs are forgotten")
    if not answer.get("is_replicated", True):
        print_detail("the other nodes could not be told: repeat it")
    return exit_codes.OK


def _post(options: argparse.Namespace, path: str, question: dict[str, str]) -> dict[str, Any]:
    return ask_node(options, PATH + path, question)


def _make_row(follower: dict[str, Any]) -> dict[str, Any]:
    state = follower["state"] if follower["may_fetch"] else f"{follower['state']}, too few ask"
    return {"share": f"{100 * follower['share']:.0f} %", "state": state, "url": follower["url"]}


def _run_status(options: argparse.Namespace) -> int:
    status, body = fetch(options.admin, PATH, timeout_ms=options.timeout)
    try:
        state = json.loads(body) if status == _OK else None
    except ValueError:
        state = None
    if not isinstance(state, dict):
        raise AdminError(f"`{options.admin}` does not predict: is it an older node?", url=PATH)
    if options.output in ("json", "jsonl"):
        print(json.dumps(state, indent=2 if options.output == "json" else None))
    else:
        print("\n".join(describe(state)))
    return exit_codes.OK


def describe(state: dict[str, Any]) -> Iterator[str]:
    """The state as lines for people."""
    if not state["enabled"]:
        yield "prediction is off: start with `--prediction`, or set `prediction.enabled = true`"
        return
    for name, text in _KINDS:
        if name in state and state[name]["fetched"] + state[name]["failed"]:
            yield from _describe_outcomes(text, state[name])
    if any((hints := state.get("hints", {})).values()):
        yield "browsers were told"
        yield f"  what a page needs, while it was waited for: {hints['early']} times"
        yield f"  which pages may follow: {hints['rules']} times, and {hints['used']} times one did"
    if counts := state.get("requests"):
        yield f"next pages are learned from {counts['learned']} of {sum(counts.values())} requests"
        yield from (f"  {counts[name]} {text}" for name, text in _LEFT_OUT if counts[name])
    learned = state.get("next", {})
    if learned.get("evaluated"):
        yield f"the next request of a visitor, foreseen of {learned['evaluated']}"
        for expert in learned["experts"]:
            first, ten = 100 * expert["top1"], 100 * expert["top10"]
            yield f"  {expert['name']}: {first:.0f} % at first guess, {ten:.0f} % among ten"
    yield "budgets"
    for name, text in _PURSES:
        yield f"  {text}: {100 * max(0.0, state['budgets'][name]):.0f} % left"
    yield f"  price now: {state['threshold']:g} (0.05 buys nearly everything, 10 hardly anything)"
    queue = state["queue"]
    yield "queue"
    yield f"  {queue['waiting']} waiting, {queue['running']} running"
    for origin in queue["origins"]:
        pause = f", paused for {origin['paused_for_s']} s" if origin["paused_for_s"] else ""
        yield f"  {origin['url']}: {origin['window']} at a time{pause}"


def _describe_outcomes(text: str, found: dict[str, Any]) -> Iterator[str]:
    yield f"objects {text}"
    confirmed = f", {found['confirmed']} of them confirmed without a body"
    yield f"  fetched: {found['fetched']} ({_size(found, 'fetched')}){confirmed}"
    yield f"  used: {found['used']} ({_size(found, 'used')}), late: {found['late']}"
    yield f"  wasted: {found['wasted']} ({_size(found, 'wasted')}), failed: {found['failed']}"
    yield f"  requests of visitors that did not wait for an origin: {found['saved']}"


def _size(found: dict[str, Any], name: str) -> str:
    return format_size_rounded(found[f"{name}_bytes"])
