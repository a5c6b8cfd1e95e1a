"""`neurocache ctl explain`: what a node knows about one URL, and what a request would get.

Owns its words and the text for people; every statement is the node's.
"""

from __future__ import annotations

import argparse
import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.asking import add_looking_options, ask_node
from neuro.cli.rows import escape

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/explain"
_WHERE_TO_ADD: Final = (
    "to the configuration, before other rules of its site; then `neurocache ctl config reload`",
    "`neurocache info` names the file; where there is none, `neurocache config init` writes one",
)
_INDENT: Final = "  "
_MS: Final = 1_000
_MOMENTS: Final = ("expires", "born", "date")


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "explain",
        run_explain,
        "how a URL is cached, what a request for it would get, and why",
        is_local=True,
        epilog="Nothing is fetched and no limit is counted. The request accepts the codings of a\n"
        "browser; with -H 'Accept-Encoding:' none, like that of curl.",
    )
    verb.add_argument("url", metavar="URL", help="http://HOST/PATH?QUERY as a client asks for it")
    verb.add_argument(
        *("-H", "--header"),
        action="append",
        default=[],
        type=_parse_field,
        metavar="'NAME: VALUE'",
        help="a field of the request; may be given several times",
    )
    verb.add_argument("-X", "--method", default="GET", metavar="METHOD")
    verb.add_argument("--client", metavar="ADDRESS", help="as if asked from there")
    add_looking_options(verb)


def _parse_field(text: str) -> list[str]:
    name, colon, value = text.partition(":")
    if not colon:
        raise argparse.ArgumentTypeError(f"`{text}` is no field: write 'Name: value'")
    return [name.strip(), value.strip()]


def run_explain(options: argparse.Namespace) -> int:
    """Explains; exit code 2 where the node cannot read the question."""
    question = {"url": options.url, "method": options.method, "headers": options.header}
    if options.client:
        question["client"] = options.client
    answer = ask_node(options, PATH, question)
    if options.output in ("json", "jsonl"):
        print(json.dumps(answer, indent=2 if options.output == "json" else None))
    else:
        print("\n".join(describe(options.url, answer)))
    return exit_codes.OK


def describe(url: str, answer: dict[str, Any]) -> Iterator[str]:
    """The document as lines for people; what came from outside is escaped."""
    yield f"{_show(url)} on node {answer['node']}"
    verdict = answer["decision"]
    status = f" (status {verdict['status']})" if verdict.get("status") else ""
    yield from _section(
        "decision",
        [
            f"{verdict['cache_status']}{status}: {verdict['reason']}",
            f"{verdict['explanation']} [{verdict['source']}]",
            *([verdict["then"]] if verdict.get("then") else []),
        ],
    )
    yield from _section("line", [answer["overload"]] if answer.get("overload") else [])
    if advice := answer.get("advice"):
        lines = [_INDENT + line for line in advice["lines"]]
        yield from _section("advice", [f"{advice['text']}, add:", *lines, *_WHERE_TO_ADD])
    asked = [f"{_show(name)}: {_show(value)}" for name, value in answer.get("request_headers", ())]
    yield from _section("asked with", asked)
    yield from _section("site", _describe_site(answer.get("site")))
    yield from _section("key", _describe_key(answer.get("key") or {}))
    yield from _section("stored", _describe_stored(answer))
    yield from _section("freshness", _describe_freshness(answer.get("freshness")))
    if "events" in answer:
        yield from _section("state", _describe_state(answer))
        events = [_describe_event(event) for event in answer["events"]]
        yield from _section("events", events or ["none remembered"])


def _section(name: str, lines: list[str]) -> Iterator[str]:
    if lines:
        yield name
        yield from (_INDENT + line for line in lines)


def _show(value: object) -> str:
    return escape(str(value).encode("latin-1", "backslashreplace"))


def _moment(seconds: int) -> str:
    try:
        return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")
    except (ValueError, OverflowError, OSError):
        return f"{seconds} s"


def _describe_site(site: dict[str, Any] | None) -> list[str]:
    if site is None:
        return []
    rules = ", ".join(site["rules"]) or "no rule is for this path"
    return [
        f"hosts   {' '.join(site['hosts'])}",
        f"rules   {_show(rules)}",
        f"origin  is asked for {_show(site['origin_target'])}",
    ]


def _describe_key(key: dict[str, Any]) -> list[str]:
    lines = [f"primary  {_show(key['primary'])}"] if key else []
    if key.get("has_implicit_vary"):
        lines.append("asks     as programs do: what it gets is kept apart from the page")
    for name, label in (("parameters_kept", "counts"), ("parameters_dropped", "dropped")):
        if key.get(name):
            lines.append(f"{label:<8} {_show(' '.join(key[name]))}")
    for item in key.get("selected_by", ()):
        value = "(absent)" if item["value"] is None else _show(item["value"])
        lines.append(f"variant  {_show(item['name'])} = {value}, by {item['because']}")
    if key.get("unkeyed"):
        names = _show(", ".join(key["unkeyed"]))
        lines.append(f"unkeyed  {names}: the answer is not kept for others, unless it varies by it")
    if key.get("variants_known"):
        lines.append(f"variants {key['variants_known']} known")
    return lines


def _describe_stored(answer: dict[str, Any]) -> list[str]:
    stored = answer.get("stored")
    if stored is None:
        return ["nothing"] if "stored" in answer else []
    size = "length unknown yet" if stored["bytes"] is None else f"{stored['bytes']} bytes"
    origin = answer.get("filled_from") or "an origin that is not remembered"
    lines = [
        f"status {stored['status']}, {size}, {stored['age_s']} s old"
        + (", a part" if stored["part_of"] else "")
        + (", still arriving" if stored["is_filling"] else ""),
        f"filled {_moment(stored['filled_at'])} from {origin}",
    ]
    texts = {**stored["validators"], **stored["cache_control"]}
    texts["tags"] = " ".join(stored["tags"])
    texts["hash"] = stored["content_hash"]
    lines += [f"{name}: {_show(value)}" for name, value in texts.items() if value]
    lines += stored["flags"]
    return lines


def _describe_freshness(freshness: dict[str, Any] | None) -> list[str]:
    if freshness is None:
        return []
    lines = ["fresh" if freshness["is_fresh"] else "not fresh"]
    for line in freshness["lines"]:
        value = line["value_s"]
        is_moment = line["name"] in _MOMENTS or line["name"].endswith("_until")
        shown = "-" if value is None else _moment(value) if is_moment else f"{value} s"
        lines.append(f"{line['name']:<30} {shown:<22} {line['how']}")
    return lines


def _describe_state(answer: dict[str, Any]) -> list[str]:
    flight, purge, holders = answer["fetch"], answer["purge"], answer["holders"]
    judged = answer["storability"]
    lines = []
    if judged is not None:
        lines.append(
            f"last response: {judged['cache_status']}: {judged['reason']}, {judged['explanation']} "
            f"[{judged['source']}]"
        )
    if flight["is_fetching"] or flight["filling"]:
        lines.append(
            f"being fetched: {flight['waiting']} wait, {flight['filling']} fills can be joined"
        )
    if answer["uncacheable_for_s"]:
        lines.append(
            f"remembered as uncacheable for {answer['uncacheable_for_s']:.0f} s: "
            "each request asks the origin for itself"
        )
    if purge["is_soft_purged"]:
        lines.append("soft-purged: stale until it is renewed")
    for item in purge["recent"]:
        kind = "soft" if item["soft"] else "hard"
        lines.append(f"{kind} purge at {_moment(item['at'])} by {_show(item['by'])}")
    peers = holders["peers"]
    others = "not known" if peers is None else ", ".join(peers) or "none"
    lines.append(f"held by this node: {'yes' if holders['this_node'] else 'no'}; peers: {others}")
    return lines


def _describe_event(event: dict[str, Any]) -> str:
    origin = f" from {event['origin']}" if event["origin"] else ""
    status = f" {event['status']}" if event["status"] else ""
    moment = datetime.fromtimestamp(event["at_ms"] / _MS, UTC)
    return (
        f"{moment:%Y-%m-%dT%H:%M:%S}.{event['at_ms'] % _MS:03d}Z  "
        f"{event['cache_status']}{status}{origin}: {event['reason']}"
    )
