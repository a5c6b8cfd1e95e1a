"""Distribution of trained prediction models across the cluster.

The cluster records which models exist and which one is active. Each node downloads the active model
by its hash from a peer's cache to its own disk. If the file is missing or corrupt, the node keeps
its previous model and reports the error.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from neuro.cluster.secrets.local_store import LocalSecretStore
from neuro.endpoints.cluster_blob_transfer import blob_key
from neuro.errors import NeuroCacheError
from neuro.learning.counts.erasure import ErasureSync
from neuro.learning.counts.table_file import FILE_NAME as TABLE_FILE_NAME
from neuro.learning.gpt.active_model import SHORT_NAME_LENGTH
from neuro.learning.gpt.model_file import (
    MODEL_BYTES_MAX,
    ModelInvalid,
    decode_model,
    hash_model,
)
from neuro.learning.gpt.model_store import DIRECTORY_NAME, ModelStore
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.secrets.local_store import SecretStore
    from neuro.config import Config
    from neuro.endpoints.cluster_blob_transfer import ClusterBlobs
    from neuro.learning.pipeline import Pipeline
    from neuro.learning.status.prediction import ActiveModel, ModelList
    from neuro.learning.status.prediction import KnownModel as KnownModelDocument
    from neuro.peers.service import PeerService

_log = logging.getLogger("neuro.server")

CHECK_INTERVAL_S: Final = 30.0
"""Interval between checks that the model is still cached for peers, since it can be evicted."""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 60.0
"""Maximum backoff between download attempts."""
LOGGED_FAILURE: Final = 4
"""The failed attempt that is logged. Early ones often fail, as the name arrives before the file."""
_LOCAL: Final = "record"
"""File in which a standalone node keeps the model registry."""
_KNOWN: Final = "models/catalog/"
_IN_USE: Final = "models/in-use"
MODELS_MAX: Final = 16
"""Models kept in the registry."""
REPORT_BYTES_MAX: Final = 16_384


class ModelSyncEdge(Protocol):
    """The parts of the edge service needed to distribute and load prediction models."""

    @property
    def peers(self) -> PeerService | None: ...

    @property
    def files(self) -> ClusterBlobs: ...

    @property
    def prediction(self) -> Pipeline | None: ...


@contextlib.asynccontextmanager
async def run_model_sync(
    config: Config, edge: ModelSyncEdge, control: Control | None
) -> AsyncIterator[ModelSync | None]:
    """Run model synchronization inside the context; yield None if prediction is disabled.

    Args:
        control: The node's connection to its cluster, or None for a standalone node.
    """
    directory = config.node.data_dir / DIRECTORY_NAME
    is_learning = config.prediction.enabled and config.prediction.next_pages
    if not is_learning:  # Erasures would not reach a table that is not loaded.
        with contextlib.suppress(OSError):
            (directory / TABLE_FILE_NAME).unlink()
    if not config.prediction.enabled:
        yield None
        return
    plane = None if control is None else control.plane
    secret_store = LocalSecretStore(directory, _LOCAL) if plane is None else plane.secrets

    def find_holders(name: str) -> list[str]:
        return [] if edge.peers is None else [*map(str, edge.peers.find_holders(blob_key(name)))]

    model_sync = ModelSync(
        ModelStore(directory), secret_store, edge.files, find_holders, config.node.id
    )
    model_sync.start()
    if edge.prediction is not None:
        model_sync.erasure = ErasureSync(
            secret_store, edge.prediction.forget_urls, directory, config.node.id
        )
        if is_learning:
            model_sync.erasure.start()
    try:
        yield model_sync
    finally:
        if model_sync.erasure is not None:
            await model_sync.erasure.stop()
        await model_sync.stop()


class ModelSync:
    """Service that manages trained models and keeps this node on the cluster's active one.

    All methods must be called on the event loop.
    """

    def __init__(
        self,
        model_store: ModelStore,
        secret_store: SecretStore,
        files: ClusterBlobs,
        find_holders: Callable[[str], list[str]],
        node: int,
    ) -> None:
        self._model_store = model_store
        self._files = files
        self._find_holders = find_holders
        self.node_id = node
        self.secret_store = secret_store
        self._registry = ModelRegistry(secret_store)
        self._has_changed = asyncio.Event()
        self._unsubscribe: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._sync_error = ""
        self.erasure: ErasureSync | None = None

    @property
    def active_name(self) -> str:
        """Name of the cluster's active model, or "" if there is none."""
        return self._registry.active_name

    @property
    def active_file(self) -> Path:
        """Where this node keeps the active model."""
        return self._model_store.locate(self.active_name)

    def start(self) -> None:
        """Start following the cluster's active model in a background task."""
        self._unsubscribe = self.secret_store.watch(self._has_changed.set)
        self._task = keep_running(self._run, "model sync")

    async def stop(self) -> None:
        """Stop the background model synchronization."""
        if self._unsubscribe is not None:
            self._unsubscribe()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    # ----------------------------------------------------------- admin API

    async def describe(self) -> ModelList:
        """Return all known models, newest first, and the last sync error, as JSON data."""
        return {
            "error": self._sync_error,
            "models": [self._describe(model) for model in self._registry.list_all()],
        }

    async def add(self, data: bytes, *, should_activate: bool) -> KnownModelDocument:
        """Register a model with the cluster, optionally activate it, and describe it.

        Raises:
            ModelInvalid: `data` is not a valid model.
            OSError, NeuroCacheError: The model could not be stored.
        """
        model, name = decode_model(data), hash_model(data)
        await asyncio.to_thread(self._model_store.add, data)
        known = KnownModel(name, int(time.time()), len(data), model.report)
        await self._registry.add(known)
        if should_activate:
            await self._files.offer(name, data)
            await self._registry.activate(name)
        return self._describe(self._registry.find(name))

    async def activate(self, id_prefix: str) -> ActiveModel:
        """Activate the model whose hash starts with `id_prefix` on all nodes, and return its short
        name.

        An empty prefix returns to the pretrained model.

        Raises:
            ModelInvalid: The prefix does not match exactly one model.
            OSError, NeuroCacheError: The change could not be replicated.
        """
        await self._registry.activate(self._registry.find(id_prefix).name if id_prefix else "")
        return {"active": self._registry.active_name[:SHORT_NAME_LENGTH]}

    def _describe(self, model: KnownModel) -> KnownModelDocument:
        holders = set(self._find_holders(model.name))
        if self._model_store.has(model.name):
            holders.add(str(self.node_id))
        return {
            "model": model.name[:SHORT_NAME_LENGTH],
            "active": model.name == self._registry.active_name,
            "created_s": model.created_s,
            "size_bytes": model.size_bytes,
            "recall": _read_recall(model.report),
            "nodes": sorted(holders, key=int),
        }

    # ----------------------------------------------------------- the file

    async def _run(self) -> None:
        failures = 0
        await self.secret_store.wait_current()  # A stale replica would activate an outdated model.
        while True:
            self._has_changed.clear()
            wanted = self._registry.active_name
            sync_error = await self._sync(wanted)
            failures = failures + 1 if sync_error else 0
            if failures == LOGGED_FAILURE:
                _log.warning("model sync failed", extra={"reason": sync_error})
            self._sync_error = sync_error
            pause_s = min(RETRY_S * 2**failures, RETRY_S_MAX)
            try:
                async with asyncio.timeout(pause_s if sync_error else CHECK_INTERVAL_S):
                    await self._has_changed.wait()
            except TimeoutError:
                continue

    async def _sync(self, name: str) -> str:
        """Download and activate a model locally. Return an error message, or "" on success."""
        try:
            if name and not await self._has(name):
                data = await self._files.fetch(name, MODEL_BYTES_MAX)
                if data is None and self._model_store.has(name):
                    await asyncio.to_thread(self._model_store.select, name)
                    return f"model `{name[:12]}` is corrupt, and no other node has a copy"
                if data is None:
                    return f"cannot download model `{name[:12]}` from any node"
                await asyncio.to_thread(self._model_store.add, data)
                _log.info("model downloaded", extra={"model": name[:12]})
            await asyncio.to_thread(self._model_store.activate, name)
            if name and not self._files.is_offered(name):
                await self._files.offer(name, await asyncio.to_thread(self._model_store.read, name))
        except (OSError, NeuroCacheError) as error:
            return str(error)
        return ""

    async def _has(self, name: str) -> bool:
        """Whether the model file exists locally and is intact."""
        try:
            await asyncio.to_thread(self._model_store.read, name)
        except (ModelInvalid, FileNotFoundError):
            return False
        return True


# The replicated registry of models.


class KnownModel(NamedTuple):
    """Registry entry for a trained prediction model."""

    name: str
    created_s: int  # Unix time at which it was registered.
    size_bytes: int
    report: dict[str, Any]  # Training report.


class ModelRegistry:
    """Replicated list of trained models, and the name of the active one.

    Reads never block. Writes raise the errors of the underlying store.
    """

    def __init__(self, secret_store: SecretStore) -> None:
        self._secret_store = secret_store

    def list_all(self) -> list[KnownModel]:
        """Return all registered models, newest first."""
        found = self._secret_store.items(_KNOWN)
        models = [_read(name.removeprefix(_KNOWN), value) for name, value in found.items()]
        return sorted(models, key=lambda model: (model.created_s, model.name), reverse=True)

    def find(self, prefix: str) -> KnownModel:
        """Return the model whose name starts with `prefix`.

        Raises:
            ModelInvalid: There is not exactly one match.
        """
        found = [model for model in self.list_all() if model.name.startswith(prefix)]
        if len(found) != 1:
            problem = "no model name starts" if not found else f"{len(found)} model names start"
            raise ModelInvalid(f"{problem} with `{prefix[:64]}`: expected exactly one match")
        return found[0]

    @property
    def active_name(self) -> str:
        """Name of the active model, or "" if there is none."""
        return self._secret_store.items(_IN_USE).get(_IN_USE, b"").decode("ascii")

    async def add(self, model: KnownModel) -> None:
        """Register a model, dropping the oldest beyond `MODELS_MAX` except the active one."""
        attributes = model._asdict()
        del attributes["name"]
        value = json.dumps(attributes, separators=(",", ":")).encode()
        if len(value) > REPORT_BYTES_MAX:
            raise ModelInvalid(
                f"the model's report is too large: {len(value)} bytes, the limit is "
                f"{REPORT_BYTES_MAX}"
            )
        known = [each for each in self.list_all() if each.name != model.name]
        for old in known[MODELS_MAX - 1 :]:
            if old.name != self.active_name:
                await self._secret_store.put(_KNOWN + old.name, None)
        await self._secret_store.put(_KNOWN + model.name, value)

    async def activate(self, name: str) -> None:
        """Record `name` as the active model. An empty name deactivates the current one."""
        if name != self.active_name:
            await self._secret_store.put(_IN_USE, name.encode("ascii") or None)


def _read_recall(report: dict[str, Any]) -> dict[str, float]:
    """Return the valid figures of a report, which an operator may have uploaded."""
    recall = report.get("recall")
    items = recall.items() if isinstance(recall, dict) else ()
    return {name: value for name, value in items if isinstance(value, float) and 0 <= value <= 1}


def _read(name: str, value: bytes) -> KnownModel:
    return KnownModel(name, **json.loads(value))
