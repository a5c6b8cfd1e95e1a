"""`neurocache ctl explain`: how a node would handle a request for a URL, and why."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Final

import typer

from neuro.cli import admin_endpoints
from neuro.cli.admin_client import AdminClient
from neuro.cli.ctl.options import Node, Output
from neuro.cli.output_formats import escape, print_json
from neuro.cli.typer_extensions import App
from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.features.explain.status import (
        CacheEvent,
        Decision,
        EvictionState,
        ExplainedKey,
        ExplainedRule,
        ExplainedSite,
        ExplainResponse,
        Freshness,
        StoredObject,
        StoredVariant,
    )
    from neuro.telemetry.schemas.page_checks import PageCheck

_DECIDING_TABLES: Final = ("bypass", "forward_auth")
_MORE: Final = (
    "Pass --verbose for all matching rules, the cache key, the TTL calculation and events."
)
_EXISTING_KEY: Final = (
    "If the site already has [site.key], put the setting there. It includes the current values."
)
_APPLY_LOCAL: Final = (
    "Then run `neurocache ctl config reload`. `neurocache doctor` shows the configuration file."
)
_APPLY_CLUSTER: Final = (
    "Edit the output of `neurocache ctl config get`, then run `neurocache ctl config push FILE`."
)
_INDENT: Final = "  "
_MS: Final = 1_000
_EXACT_ACCESS_COUNT_MAX: Final = 31
_LEASES: Final = (1 / 64, 1 / 16, 1 / 4, 1)
_TIMESTAMPS: Final = ("expires", "born", "date")

app = App()


def _parse_header(text: str) -> tuple[str, str]:
    name, colon, value = text.partition(":")
    if not colon:
        raise typer.BadParameter(f"expected 'Name: value', got `{text}`", param_hint="'--header'")
    return name.strip(), value.strip()


@app.command(
    "explain",
    examples=[
        "ctl explain http://example.org/logo.png",
        "ctl explain 'http://example.org/?a=1' -H 'Accept-Language: de' -o json",
    ],
)
def explain(
    *,
    url: Annotated[
        str,
        typer.Argument(metavar="URL", help="URL as a client requests it: http://HOST/PATH?QUERY."),
    ],
    headers: Annotated[
        list[str] | None,
        typer.Option(
            "--header", "-H", metavar="'NAME: VALUE'", help="Request header. Can be repeated."
        ),
    ] = None,
    method: Annotated[
        str, typer.Option("--method", "-X", metavar="METHOD", help="Request method.")
    ] = "GET",
    client: Annotated[
        str | None, typer.Option(metavar="ADDRESS", help="Client IP address to assume.")
    ] = None,
    is_verbose: Annotated[
        bool,
        typer.Option(
            "--verbose",
            "-v",
            help="Also show all matching rules, the cache key, the TTL calculation and events.",
        ),
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Explain how a URL is cached, and why a request for it would be a hit or a miss.

    The request is simulated: nothing is fetched, and it does not count toward rate limits. It has a
    browser's Accept-Encoding header; pass -H 'Accept-Encoding:' to omit it, as curl does.
    """
    request = {"url": url, "method": method, "headers": [*map(_parse_header, headers or ())]}
    if client:
        request["client"] = client
    response = node.post(admin_endpoints.EXPLAIN, request)
    if output in ("json", "jsonl"):
        print_json(output, response)
        return
    has_cluster_config = bool(response.get("advice")) and uses_cluster_config(node)
    format_lines = describe if is_verbose else summarize
    print("\n".join(format_lines(url, response, has_cluster_config=has_cluster_config)))


def uses_cluster_config(node: AdminClient) -> bool:
    """Whether the node's sites are changed with `config push` instead of `config reload`."""
    return node.get(admin_endpoints.STATUS).get("revision") is not None


def summarize(
    url: str, response: ExplainResponse, *, has_cluster_config: bool = False
) -> Iterator[str]:
    """Format the decision, the rules that make it, the stored response and the advice."""
    yield f"{_escape(url)} on node {response['node']}"
    lines = _describe_decision(response)
    if site := response.get("site"):
        lines += [f"rule: {_describe_rule(rule)}" for rule in site["rules"] if _is_deciding(rule)]
    yield from _section("decision", lines)
    yield from _section("stored", _summarize_stored(response))
    yield from _section("background checks", _describe_check(response.get("check")))
    yield from _section("advice", _describe_advice(response, has_cluster_config=has_cluster_config))
    yield _MORE


def describe(
    url: str, response: ExplainResponse, *, has_cluster_config: bool = False
) -> Iterator[str]:
    """Format a complete explanation. Values from clients and origins are escaped."""
    yield f"{_escape(url)} on node {response['node']}"
    yield from _section("decision", _describe_decision(response))
    yield from _section("advice", _describe_advice(response, has_cluster_config=has_cluster_config))
    headers = [
        f"{_escape(name)}: {_escape(value)}" for name, value in response.get("request_headers", ())
    ]
    yield from _section("request headers", headers)
    yield from _section("site", _describe_site(response.get("site")))
    if "key" in response:
        yield from _section("cache key", _describe_key(response["key"]))
    yield from _section("stored", _describe_stored(response))
    yield from _section("stored variants", [*map(_describe_variant, response.get("variants", ()))])
    yield from _section("freshness", _describe_freshness(response.get("freshness")))
    yield from _section("background checks", _describe_check(response.get("check")))
    if "events" in response:
        yield from _section("state", _describe_state(response))
        events = [_describe_event(event) for event in response["events"]]
        yield from _section("events", events or ["none recorded"])


def _section(name: str, lines: list[str]) -> Iterator[str]:
    if lines:
        yield name
        yield from (_INDENT + line for line in lines)


def _escape(value: object) -> str:
    return escape(str(value).encode("latin-1", "backslashreplace"))


def _format_time(seconds: int) -> str:
    try:
        return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")
    except ValueError, OverflowError, OSError:
        return f"{seconds} s"


def _describe_decision(response: ExplainResponse) -> list[str]:
    """Describe the decision. For a miss, lead with why the last response was not stored."""
    decision, last = response["decision"], response.get("storability")
    status = f" (status {decision['status']})" if decision.get("status") else ""
    is_absent = decision["cache_status"] == "MISS" and not response.get("stored")
    cause: Decision | CacheEvent = decision
    reason = decision["reason"]
    if is_absent and last and last["cache_status"] == "NOT-STORED":
        verdict = "not stored yet" if last["reason"] == "client-headers" else "not cacheable"
        cause, reason = last, f"{verdict} ({last['reason']})"
    label = "in an earlier request: " if cause is last else ""
    lines = [
        f"{decision['cache_status']}{status}: {reason}",
        f"{label}{cause['explanation']} [{cause['source']}]",
        *([then] if (then := decision.get("then")) else []),
    ]
    if causes := response.get("causes"):
        lines.append(f"cause, in this or an earlier request: {_escape(', '.join(causes))}")
    if is_absent and not last and (owner := response["holders"].get("owner")):
        lines.append(
            "this node has no recent response for the URL: request it here once, or run this "
            f"command on node {owner}, which owns the key"
        )
    return lines


def _describe_advice(response: ExplainResponse, *, has_cluster_config: bool) -> list[str]:
    advice = response.get("advice")
    if not advice:
        return []
    if not advice["lines"]:
        return [f"{advice['text']}."]
    lines = [f"{advice['text']}, add before the site's other rules:"]
    lines += (_INDENT + line for line in advice["lines"])
    if "[site.key]" in advice["lines"]:
        lines.append(_EXISTING_KEY)
    lines.append(_APPLY_CLUSTER if has_cluster_config else _APPLY_LOCAL)
    return lines


def _is_deciding(rule: ExplainedRule) -> bool:
    """Whether a rule responds, keeps the request from the cache, or has set the stored TTL."""
    if rule["table"] == "ttl":
        return (rule["note"] or "").startswith("applies")
    return rule["responds"] or rule["table"] in _DECIDING_TABLES


def _summarize_stored(response: ExplainResponse) -> list[str]:
    stored, freshness = response.get("stored"), response.get("freshness")
    if stored is None:
        has_variants = "key" in response and response["key"].get("variants_known")
        return _describe_stored(response) if has_variants else []
    state = "stale"
    if freshness and freshness["is_fresh"]:
        (ttl_s,) = (line["value_s"] for line in freshness["lines"] if line["name"] == "ttl")
        state = f"fresh for {ttl_s} s"
    headers = (f"{name}: {_escape(value)}" for name, value in stored["cache_control"].items())
    return [f"{_describe_body(stored)}, {state}", *headers]


def _describe_length(length: int | None) -> str:
    return "length not yet known" if length is None else format_count(length, "byte")


def _describe_body(stored: StoredObject) -> str:
    size = _describe_length(stored["bytes"])
    return (
        f"status {stored['status']}, {size}, {stored['age_s']} s old"
        + (f", in slices of {stored['slice_bytes']} bytes" if stored.get("slice_bytes") else "")
        + (", fill in progress" if stored["is_filling"] else "")
    )


def _describe_variant(variant: StoredVariant) -> str:
    headers = "; ".join(f"{name}: {value}" for name, value in variant["headers"])
    state = f"fresh for {variant['ttl_s']} s" if variant["ttl_s"] > 0 else "stale"
    size = _describe_length(variant["bytes"])
    return f"{_escape(headers)}; status {variant['status']}, {size}, {state}"


def _describe_site(site: ExplainedSite | None) -> list[str]:
    if site is None:
        return []
    rules = [*map(_describe_rule, site["rules"])] or ["no rule matches this request"]
    origin = [
        f"bucket  {_escape(site['bucket'])}"
        if site.get("bucket")
        else f"origin  receives a request for {_escape(site['origin_target'])}",
        *(f"server  {url}" for url in site.get("origins", ())),
    ]
    return [
        f"hosts   {' '.join(site['hosts'])}",
        *(f"{'' if at else 'rules':<8}{rule}" for at, rule in enumerate(rules)),
        *([] if any(rule["responds"] for rule in site["rules"]) else origin),
    ]


def _describe_rule(rule: ExplainedRule) -> str:
    note = "; ".join(filter(None, ("responds" if rule["responds"] else "", rule["note"])))
    text = rule["name"] + (f" at {rule['location']}" if rule["location"] else "")
    text += f": {rule['summary']}" if rule["summary"] else ""
    return _escape(f"{text} ({note})" if note else text)


def _describe_key(key: ExplainedKey) -> list[str]:
    lines = [f"primary  {_escape(key['primary'])}"]
    if key.get("has_implicit_vary"):
        lines.append("implicit Vary: an XHR, JSON or prefetch request, cached separately")
    kept, dropped = key.get("parameters_kept"), key.get("parameters_dropped")
    for label, parameters in (("params", kept), ("ignored", dropped)):
        if parameters:
            lines.append(f"{label:<8} {_escape(' '.join(parameters))}")
    if cookies := key.get("cookies_removed"):
        lines.append(f"cookies  {_escape(', '.join(cookies))}: not sent for a shared response")
    for item in key.get("selected_by", ()):
        value = "(absent)" if item["value"] is None else _escape(item["value"])
        lines.append(f"variant  {_escape(item['name'])} = {value}, selected by {item['because']}")
    if key.get("unkeyed"):
        names = _escape(", ".join(key["unkeyed"]))
        lines.append(f"unkeyed  {names}: the response is shared only if its Vary header lists them")
    if key.get("variants_known"):
        lines.append(f"variants {key['variants_known']} known")
    return lines


def _describe_stored(response: ExplainResponse) -> list[str]:
    stored = response.get("stored")
    if stored is None and "key" in response and (count := response["key"].get("variants_known")):
        return [
            f"no variant for these request headers; variants for other headers: {count}",
            "pass the client's headers with -H; for curl's default, pass -H 'Accept-Encoding:'",
        ]
    if stored is None:
        return ["nothing"] if "stored" in response else []
    origin = response.get("filled_from")
    lines = [
        _describe_body(stored),
        f"filled {_format_time(stored['filled_at'])}" + (f" from {origin}" if origin else ""),
    ]
    texts = {**stored["validators"], **stored["cache_control"]}
    texts["tags"] = " ".join(stored["tags"])
    texts["hash"] = stored["content_hash"]
    lines += [f"{name}: {_escape(value)}" for name, value in texts.items() if value]
    lines += stored["flags"]
    return lines


def _describe_freshness(freshness: Freshness | None) -> list[str]:
    if freshness is None:
        return []
    lines = ["fresh" if freshness["is_fresh"] else "not fresh"]
    for line in freshness["lines"]:
        value = line["value_s"]
        is_timestamp = line["name"] in _TIMESTAMPS or line["name"].endswith("_until")
        shown = "-" if value is None else _format_time(value) if is_timestamp else f"{value} s"
        lines.append(f"{line['name']:<30} {shown:<22} {line['how']}")
    return lines


def _describe_check(check: PageCheck | None) -> list[str]:
    if check is None:
        return []
    if not check["is_checked"]:
        return ["none: this is not a page that the site lists, or that several clients have got"]
    checked_at, due_at = check["checked_at"], check["due_at"]
    checked = "never" if checked_at is None else _format_time(int(checked_at))
    lines = [f"last check: {checked}, for the watcher on node {check['watcher']}"]
    if check["problem"]:
        lines.append(f"result: {_escape(check['problem'])}")
    if due_at is not None:
        lines.append(f"next check: {_format_time(int(due_at))}, or after a save or a change")
    return lines


def _describe_state(response: ExplainResponse) -> list[str]:
    fetch, purge, holders = response["fetch"], response["purge"], response["holders"]
    storability = response["storability"]
    lines = []
    if storability is not None:
        lines.append(
            f"last response: {storability['cache_status']} ({storability['reason']}): "
            f"{storability['explanation']} [{storability['source']}]"
        )
    if fetch["is_fetching"] or fetch["filling"]:
        lines.append(
            f"fetch in progress: {format_count(fetch['waiting'], 'request')} waiting, "
            f"{format_count(fetch['filling'], 'cache fill')} readable"
        )
    if response["uncacheable_for_s"]:
        lines.append(
            f"hit-for-miss for another {response['uncacheable_for_s']:.0f} s: "
            "requests go to the origin without collapsing"
        )
    lines += (
        f"ignored in comparisons, because it differs at each rendering: {region}"
        for region in response.get("ignored_regions", ())
    )
    if purge["is_soft_purged"]:
        lines.append("soft-purged: stale until it is revalidated")
    for item in purge["recent"]:
        kind = "soft" if item["soft"] else "hard"
        lines.append(f"{kind} purge at {_format_time(item['at'])} by {_escape(item['by'])}")
    peers = holders["peers"]
    others = "unknown" if peers is None else ", ".join(peers) or "none known"
    lines.append(f"stored on this node: {'yes' if holders['this_node'] else 'no'}; peers: {others}")
    if eviction := response["eviction"]:
        lines += _describe_eviction(eviction)
    return lines


def _describe_eviction(state: EvictionState) -> list[str]:
    fetch_ms, lease = state["fetch_time_ms"], state["lease"]
    fetch_time = "none, because it was uploaded" if fetch_ms is None else f"{fetch_ms:g} ms"
    if state["is_released"]:
        decision = "evict when the space is needed, unless it is requested first"
    elif lease:
        decision = f"keep, with priority {_LEASES.index(lease) + 1} of {len(_LEASES)}"
    else:
        decision = "evict in order of value, unless it is requested first"
    bound = "at least " if state["access_count"] > _EXACT_ACCESS_COUNT_MAX else ""
    return [
        f"access count: {bound}{state['access_count']}; fetch time: {fetch_time}",
        f"eviction policy: {decision}",
    ]


def _describe_event(event: CacheEvent) -> str:
    origin = f" from {event['origin']}" if event["origin"] else ""
    status = f" {event['status']}" if event["status"] else ""
    causes = f" ({_escape(', '.join(event['causes']))})" if event["causes"] else ""
    time = datetime.fromtimestamp(event["at_ms"] / _MS, UTC)
    return (
        f"{time:%Y-%m-%dT%H:%M:%S}.{event['at_ms'] % _MS:03d}Z  "
        f"{event['cache_status']}{status}{origin}: {event['reason']}{causes}"
    )
