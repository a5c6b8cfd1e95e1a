"""Active health checks of origins."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from neuro.engine.abi_constants import Health
from neuro.errors import UpstreamBusy, UpstreamError, UpstreamTimeout
from neuro.proxy.passthrough import discard
from neuro.upstream.request import UpstreamRequest

if TYPE_CHECKING:
    from neuro.config.sites.origins import HealthConfig
    from neuro.upstream.pool import OriginPool


class HealthState:
    """Up or down state of an origin, changed by consecutive health check results. Initially up."""

    def __init__(self, failures: int, successes: int) -> None:
        self._failures_max = failures
        self._successes_min = successes
        self._streak = 0  # Consecutive results that contradict the current state.
        self.is_up = True

    def record(self, *, is_ok: bool) -> bool:
        """Record one health check result, and return whether the origin's state changed."""
        if is_ok is self.is_up:
            self._streak = 0
            return False
        self._streak += 1
        if self._streak < (self._failures_max if self.is_up else self._successes_min):
            return False
        self.is_up, self._streak = is_ok, 0
        return True


async def check_health(pool: OriginPool, config: HealthConfig, host: bytes) -> Health | None:
    """Send one health check. Returns None if this node had no free connection for it."""
    headers = [(b"Host", host), (b"User-Agent", b"NeuroCache-health"), (b"Accept", b"*/*")]
    request = UpstreamRequest(b"GET", (config.path or "/").encode("ascii"), headers)
    try:
        async with asyncio.timeout(config.timeout_ms / 1_000):
            response = await pool.fetch(request)
            await discard(response)
    except UpstreamBusy:
        return None
    except (UpstreamTimeout, TimeoutError):
        return Health.HUNG
    except UpstreamError:
        return Health.DOWN
    is_ok = any(low <= response.head.status <= high for low, high in config.statuses)
    return Health.UP if is_ok else Health.DOWN
