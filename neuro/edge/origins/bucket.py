"""Passes the settings and the current credentials of bucket origins to the engine.

The engine signs the requests and filters the responses (zig/src/upstream/bucket_gateway.zig).
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from neuro.abi.encoding import encode
from neuro.abi.records import Bucket
from neuro.config.sites.bucket import Credentials, read_credentials
from neuro.errors import ConfigError

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.engine.settings import OriginSettings
    from neuro.native import Origin

_log = logging.getLogger("neuro.edge")

POLL_INTERVAL_S: Final = 1.0


def describe_bucket(origin: OriginSettings, credentials: Credentials | None) -> Bucket:
    """Return an origin's bucket as the engine takes it. Without credentials, it is public."""
    bucket = origin.bucket
    key_id, secret, token = [each.reveal() for each in credentials] if credentials else ["", "", ""]
    return Bucket(
        host=origin.authority,
        name=bucket.name,
        prefix=bucket.prefix,
        region=bucket.region,
        index_=bucket.index,
        fallback=bucket.fallback,
        key_id=key_id,
        secret=secret,
        token=token,
    )


class CredentialsWatcher:
    """Polls the credentials files of a node's bucket origins.

    While a file is unusable, its last valid content stays in use.
    """

    def __init__(self) -> None:
        self._files: dict[Origin, tuple[OriginSettings, Path]] = {}
        self._unusable: set[Path] = set()
        self._task: asyncio.Task[None] | None = None

    def add(self, origin: Origin, settings: OriginSettings) -> None:
        """Configure a new origin before its first request, if it is a bucket."""
        if (file := settings.bucket.credentials_file) is not None:
            origin.use_bucket(encode(describe_bucket(settings, self._read(file))))
            self._files[origin] = settings, file
            self._task = self._task or asyncio.get_running_loop().create_task(self._poll())

    def remove(self, origin: Origin) -> None:
        """Stop updating an origin. Its remaining requests use the current credentials."""
        self._files.pop(origin, None)
        if not self._files and self._task is not None:
            self._task.cancel()
            self._task = None

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            files = dict(self._files)
            found = await asyncio.to_thread(self._read_all, {file for _, file in files.values()})
            for origin, (settings, file) in files.items():
                if found[file] is not None:
                    origin.use_bucket(encode(describe_bucket(settings, found[file])))

    def _read_all(self, files: set[Path]) -> dict[Path, Credentials | None]:
        return {file: self._read(file) for file in files}

    def _read(self, file: Path) -> Credentials | None:
        try:
            credentials = read_credentials(file)
        except ConfigError as error:
            if file not in self._unusable:
                _log.warning("bucket credentials not loaded", extra={"reason": error.message})
            self._unusable.add(file)
            return None
        self._unusable.discard(file)
        return credentials
