"""Loads the GeoIP databases that site rules need into the engine, and reloads changed files.

A rule without its database would admit or reject the wrong clients. Its site is therefore
down, and a database that has been loaded stays in use until a valid one replaces it.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.abi.records import GeoKind
from neuro.config.revision import make_config_error
from neuro.config.sites.conditions import GEO_SETTINGS
from neuro.errors import ConfigError
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running, wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable
    from pathlib import Path

    from neuro.engine.settings import EdgeSettings
    from neuro.native import Engine

CHECK_INTERVAL_S: Final = 10.0
FILE_BYTES_MAX: Final = 512 << 20
"""About 4 times the size of the largest common city database."""
_log = logging.getLogger("neuro.server")


class GeoDatabases(Service):
    """The databases of one engine."""

    def __init__(self, engine: Engine, settings: EdgeSettings) -> None:
        files = {"countries": settings.geo_file, "asns": settings.asn_file}
        self._engine = engine
        self._files = {key: file for key, file in files.items() if file is not None}
        self._changed_ns: dict[str, int] = {}  # Has a key for each loaded database.
        self._task: asyncio.Task[None] | None = None

    async def require(self, keys: Iterable[str]) -> None:
        """Load the databases for these conditions unless they are loaded, and watch their files.

        Raises:
            ConfigError: A file is not configured, unreadable or invalid.
        """
        for key in sorted(set(keys) - self._changed_ns.keys()):
            if key not in self._files:
                text = f"a rule tests `{key}`, but `{GEO_SETTINGS[key]}` is not set"
                raise make_config_error(f"{text}; set it and restart the node")
            changed_ns = await asyncio.to_thread(_read_change_time_ns, self._files[key])
            await self._load(key)
            self._changed_ns[key] = changed_ns
            self._task = self._task or keep_running(self._watch, "reload GeoIP databases")

    async def find_errors(self, keys: Iterable[str]) -> dict[str, str]:
        """Like `require`, but return why each unusable database cannot be loaded."""
        errors = {}
        for key in keys:
            try:
                await self.require([key])
            except ConfigError as error:
                errors[key] = error.message
        return errors

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await cancel_tasks(self._task)

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            for key in list(self._changed_ns):
                changed_ns = await asyncio.to_thread(_read_change_time_ns, self._files[key])
                if changed_ns == self._changed_ns[key]:
                    continue
                self._changed_ns[key] = changed_ns
                try:
                    await self._load(key)
                except ConfigError as error:
                    _log.error("cannot reload geoip database", extra={"reason": error.faults[0]})
                # This frees the previous database.
                await wait_until(self._engine.are_sites_settled, CHECK_INTERVAL_S)

    async def _load(self, key: str) -> None:
        file, setting = self._files[key], GEO_SETTINGS[key]
        try:
            data = await asyncio.to_thread(_read_unless_too_large, file)
        except OSError as error:
            raise make_config_error(f"{setting}: cannot read `{file}`: {error.strerror}") from error
        kind = GeoKind.COUNTRY if key == "countries" else GeoKind.ASN
        if not calls.set_geo_database(self._engine, kind, data):
            raise make_config_error(
                f"{setting}: invalid file `{file}`: expected an uncompressed MaxMind DB (.mmdb) "
                f"of at most {FILE_BYTES_MAX >> 20} MiB, with data for `{key}`"
            )
        _log.info("geoip database loaded", extra={"file": str(file)})


def _read_unless_too_large(file: Path) -> bytes:
    return file.read_bytes() if 0 < file.stat().st_size <= FILE_BYTES_MAX else b""


def _read_change_time_ns(file: Path) -> int:
    try:
        return file.stat().st_ctime_ns
    except OSError:
        return 0
