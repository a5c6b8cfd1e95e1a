"""Admin endpoint that streams the access log as server-sent events, one JSON object each."""

from collections.abc import AsyncGenerator
from typing import Annotated

from fastapi import Query

from neuro.edge.api.routing import Access, ApiError, EventStream, Router
from neuro.edge.peers.access_log_relay import follow_peer_log
from neuro.server.admin.dependencies import Services
from neuro.telemetry.access_log_tail import (
    PATTERN_LENGTH_MAX,
    TapInvalid,
    merge_streams,
    parse_filter,
)
from neuro.telemetry.schemas.stats import LogLine
from neuro.util.node_ids import NODE_ID_MAX

router = Router(TapInvalid.code)


def _filter(description: str) -> object:
    return Query(description=description, max_length=PATTERN_LENGTH_MAX)


@router.route("GET", "/api/v1/log", Access.READ)
async def stream_log(
    services: Services,
    site: Annotated[str, _filter("Site name")] = "",
    host: Annotated[str, _filter("Request host")] = "",
    status: Annotated[str, _filter("Status code such as `404`, or class such as `4xx`")] = "",
    cache_status: Annotated[str, _filter("Cache status such as `MISS`")] = "",
    path: Annotated[str, _filter("Pattern for the path and query, with `*` and `?`")] = "",
    client: Annotated[str, _filter("Client IP address, or network such as `192.0.2.0/24`")] = "",
    node: Annotated[
        int,
        Query(
            ge=0, le=NODE_ID_MAX, description="ID of the member whose log to stream; 0 is this node"
        ),
    ] = 0,
    cluster: Annotated[
        bool,
        Query(
            description="Merge the logs of all members. An `event: excluded` has the `node` and "
            "`error` of a member whose log is unavailable"
        ),
    ] = False,
) -> EventStream[LogLine]:
    """Stream the access log as server-sent events, to at most 8 clients.

    An `event: lost` reports how many entries were dropped because the client read too slowly.
    """
    if cluster and node:
        raise ApiError(400, "give either `node` or `cluster`, not both")
    given = {
        "site": site,
        "host": host,
        "status": status,
        "cache_status": cache_status,
        "path": path,
        "client": client,
    }
    filters, own = {name: text for name, text in given.items() if text}, services.identity.id

    def follow(member: int) -> AsyncGenerator[str]:
        if member == own:
            return services.access_log.follow(filters)
        return follow_peer_log(services.edge.peers, member, filters)

    try:
        parse_filter(filters, services.edge.sites.is_host_of)  # Fail before contacting a member.
        if cluster:
            nodes = {own, *services.list_nodes()}
            events = merge_streams({each: follow(each) for each in nodes}, own)
        else:
            events = follow(node or own)
        await anext(events)  # The first item is empty, so that an error can still set the status.
    except TapInvalid as error:
        raise ApiError(400, error.message, error.code) from error
    return EventStream(events)
