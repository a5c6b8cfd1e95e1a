"""Connection check for the origins that a configuration revision introduces.

The canary phase needs traffic to detect a mistyped port or a wrong CA file. Connecting does not, so
this check also protects quiet sites, new sites and single nodes. No HTTP request is sent.
"""

from __future__ import annotations

import asyncio
import contextlib
from itertools import islice
from typing import TYPE_CHECKING, Final

from neuro.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.engine.settings import EdgeSettings, OriginSettings

    Probe = Callable[[OriginSettings], Awaitable[str]]

ORIGINS_MAX: Final = 256
"""Further new origins of one revision are not checked."""
CONCURRENCY: Final = 32
DEADLINE_S: Final = 15.0
"""Half the time that nodes have for their check. An origin without a result by then passes."""
_OVERRIDE: Final = "to push it anyway, add `--canary 0s`"
_ERRORS_SHOWN_MAX: Final = 3


async def check_new_origins(old: EdgeSettings, new: EdgeSettings, probe: Probe) -> None:
    """Connect to each origin whose address or TLS settings are new.

    An origin that is also unreachable with the old settings passes: the revision is not the cause.

    Args:
        probe: Connects to an origin; returns the error, or an empty string on success.

    Raises:
        ConfigError: A new origin is unreachable, or its TLS handshake fails.
    """
    known, wanted = await asyncio.to_thread(lambda: (_index_origins(old), _index_origins(new)))
    previous = {origin.url: origin for origin in known.values()}
    slots, errors = asyncio.Semaphore(CONCURRENCY), list[str]()

    async def check(origin: OriginSettings) -> None:
        async with slots:
            error = await probe(origin)
            if error and not (origin.url in previous and await probe(previous[origin.url])):
                errors.append(error)

    added = (origin for key, origin in wanted.items() if key not in known)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as tasks:
            for origin in islice(added, ORIGINS_MAX):
                tasks.create_task(check(origin))
    if errors:
        shown = sorted(errors)[:_ERRORS_SHOWN_MAX]
        messages = (*(f"new origin is unreachable: {error}" for error in shown), _OVERRIDE)
        raise ConfigError("; ".join(messages), faults=messages)


def _index_origins(settings: EdgeSettings) -> dict[tuple[str | None, ...], OriginSettings]:
    """Index all origins by the settings that decide whether a connection succeeds."""
    origins = {origin for site in settings.sites for origin in site.list_origins()}
    return {
        (each.url, each.server_name, each.tls_ca_file) if each.is_tls else (each.url,): each
        for each in origins
    }
