"""Distribution of trained prediction models across the cluster.

The replicated system table holds the last few models, and the name of the active one. Each node
copies the active model to a file, from which it is loaded without waiting for the cluster. A model
is stored in several parts. It is added to the list of models before its parts are written, so the
parts of a model that is not listed can always be deleted.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.cluster.metadata import owners
from neuro.cluster.system.table import join_parts, split_parts
from neuro.errors import NeuroCacheError
from neuro.features.learning.gpt.active_model import SHORT_NAME_LENGTH
from neuro.features.learning.gpt.model_file import (
    ModelInvalid,
    decode_model,
    hash_model,
)
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from neuro.cluster.system.table import SystemTable
    from neuro.features.learning.status.prediction import ActiveModel, ModelList
    from neuro.features.learning.status.prediction import KnownModel as KnownModelDocument

_log = logging.getLogger("neuro.server")

CHECK_INTERVAL_S: Final = 30.0
"""The interval at which a node checks that its file of the active prediction model is intact, and
restores it from the cluster if not.
"""
_KNOWN: Final = "models/catalog/"
_IN_USE: Final = "models/in-use"
_PARTS: Final = "models/part/"
MODELS_MAX: Final = 4
"""The number of the newest trained models that the cluster keeps. An older one is also kept while
it is active.
"""
REPORT_BYTES_MAX: Final = 16_384


class ModelSync(Service):
    """Service that stores trained prediction models in the cluster, and keeps a local file of the
    one that is active for this node to run.

    All methods must be called on the event loop.
    """

    def __init__(self, model_store: ModelStore, table: SystemTable, node: int) -> None:
        self._model_store = model_store
        self.node_id = node
        self.table = table
        self._registry = ModelRegistry(table)
        self._has_changed = asyncio.Event()
        self._sync_error = ""
        self._restore_due_s = 0.0

    @property
    def active_name(self) -> str:
        """The hash of the fine-tuned model that all nodes should run, or "" for the pretrained
        one.
        """
        return self._registry.active_name

    @property
    def active_file(self) -> Path:
        """The path of this node's file of the prediction model that is active in the cluster."""
        return self._model_store.locate(self.active_name)

    async def _lifespan(self) -> AsyncIterator[None]:
        unsubscribe = self.table.watch(owners.MODELS, lambda _: self._has_changed.set())
        async with run_tasks(self._run):
            yield
        unsubscribe()

    # ----------------------------------------------------------- admin API

    async def describe(self) -> ModelList:
        """Return the cluster's trained prediction models, newest first, as JSON data. It includes
        the error if this node could not install the active one.
        """
        return {
            "error": self._sync_error,
            "models": [self._describe(model) for model in self._registry.list_all()],
        }

    async def add(self, data: bytes, *, should_activate: bool) -> KnownModelDocument:
        """Store the file of a trained prediction model in the cluster, optionally activate it on
        all nodes, and return its description as JSON data.

        Raises:
            ModelInvalid: `data` is not a valid model.
            OSError, NeuroCacheError: The model could not be stored.
        """
        model = decode_model(data)
        name = hash_model(data)
        await asyncio.to_thread(self._model_store.add, data)
        known = KnownModel(name, int(time.time()), len(data), model.report)
        await self._registry.add(known, data)
        if should_activate:
            await self._registry.activate(name)
        return self._describe(self._registry.find(name))

    async def activate(self, id_prefix: str) -> ActiveModel:
        """Activate the model whose hash starts with `id_prefix` on all nodes, and return its short
        name.

        An empty prefix returns to the pretrained model.

        Raises:
            ModelInvalid: The prefix does not match exactly one complete model.
            OSError, NeuroCacheError: The change could not be replicated.
        """
        name = self._registry.find(id_prefix).name if id_prefix else ""
        await self._registry.activate(name)
        return {"active": self._registry.active_name[:SHORT_NAME_LENGTH]}

    def _describe(self, model: KnownModel) -> KnownModelDocument:
        return {
            "model": model.name[:SHORT_NAME_LENGTH],
            "active": model.name == self._registry.active_name,
            "created_s": model.created_s,
            "size_bytes": model.size_bytes,
            "recall": _read_recall(model.report),
        }

    # ----------------------------------------------------------- the file

    async def _run(self) -> None:
        await self.table.wait_current()  # A stale replica would activate an outdated model.
        while True:
            self._has_changed.clear()
            try:
                await self._install(self.active_name)
                await self._restore_active()
                self._sync_error = ""
            except (OSError, NeuroCacheError) as error:
                if not self._sync_error:
                    _log.warning("model sync failed", extra={"reason": str(error)})
                self._sync_error = str(error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S):
                    await self._has_changed.wait()

    async def _install(self, name: str) -> None:
        """Make this node run the prediction model with the hash `name`. If its local file is
        missing or corrupt, first restore that from the cluster's copy.
        """
        try:
            await asyncio.to_thread(self._model_store.activate, name)
        except ModelInvalid, FileNotFoundError:
            data = self._registry.read(name)
            decode_model(data)  # A newer member's model on disk would prevent the next start.
            await asyncio.to_thread(self._model_store.add, data)
            await asyncio.to_thread(self._model_store.activate, name)

    async def _restore_active(self) -> None:
        """Send this node's file of the active model to the cluster again if its copy is missing.

        That happens if the model was deleted as too old, to make room for a new one, just while it
        was being activated.
        """
        try:
            if self.active_name:
                self._registry.read(self.active_name)
        except ModelInvalid:
            if time.monotonic() >= self._restore_due_s:  # A failed attempt wakes the loop too.
                self._restore_due_s = time.monotonic() + CHECK_INTERVAL_S
                data = await asyncio.to_thread(self.active_file.read_bytes)
                await self.add(data, should_activate=False)


# The replicated registry of models.


class KnownModel(NamedTuple):
    """An entry in the cluster's list of trained prediction models. `name` is the SHA-256 digest of
    the model's file.
    """

    name: str
    created_s: int  # Unix time at which it was registered.
    size_bytes: int
    report: dict[str, Any]  # Training report.


class ModelRegistry:
    """The cluster's trained prediction models and the name of the active one, as stored in the
    replicated system table.

    Reads never block. Writes raise the errors of the underlying store.
    """

    def __init__(self, table: SystemTable) -> None:
        self._table = table

    def list_all(self) -> list[KnownModel]:
        """Return the entries of all trained prediction models that the cluster stores, newest
        first.
        """
        found = self._table.items(_KNOWN)
        models = [_decode_entry(name.removeprefix(_KNOWN), value) for name, value in found.items()]
        return sorted(models, key=lambda model: (model.created_s, model.name), reverse=True)

    def find(self, prefix: str) -> KnownModel:
        """Return the entry of the trained model whose hash starts with `prefix`.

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
        """The hash of the fine-tuned model that all nodes should run, or "" for the pretrained
        one.
        """
        return self._table.get(_IN_USE).decode("ascii")

    def read(self, name: str) -> bytes:
        """Return the content of a trained model's file, assembled from its parts in the replicated
        table.

        Raises:
            ModelInvalid: The model is not listed, or its transfer was interrupted.
        """
        size_bytes = self.find(name).size_bytes
        data = join_parts(self._table.items(_PARTS), f"{_PARTS}{name}.", size_bytes)
        if data is None or hash_model(data) != name:
            raise ModelInvalid(f"model `{name[:SHORT_NAME_LENGTH]}` is incomplete: send it again")
        return data

    async def add(self, model: KnownModel, data: bytes) -> None:
        """Store a trained model in the replicated table. If there are then more than `MODELS_MAX`,
        delete the oldest, except for the active one.
        """
        entry = _encode_entry(model)
        await self._unlist_oldest(model.name)
        await self._table.put(_KNOWN + model.name, entry)
        await self._delete_unlisted_parts()
        for name, part in split_parts(f"{_PARTS}{model.name}.", data):
            await self._table.put(name, part)

    async def activate(self, name: str) -> None:
        """Record in the replicated table that all nodes should run the model with the hash `name`.
        An empty name selects the pretrained model.
        """
        if name == self.active_name:
            return
        if name:
            self.read(name)  # Raises unless all nodes can load it.
        await self._table.put(_IN_USE, name.encode("ascii") or None)

    async def _unlist_oldest(self, new_name: str) -> None:
        others = [each for each in self.list_all() if each.name != new_name]
        for old in others[MODELS_MAX - 1 :]:
            if old.name != self.active_name:
                await self._table.put(_KNOWN + old.name, None)

    async def _delete_unlisted_parts(self) -> None:
        listed = tuple(_PARTS + each.name for each in self.list_all())
        for name in self._table.items(_PARTS):
            if not name.startswith(listed):
                await self._table.put(name, None)


def _read_recall(report: dict[str, Any]) -> dict[str, float]:
    """Return the shares of correctly predicted clicks from a model's training report.

    Values that are not between 0 and 1 are left out, because an operator may have sent a model
    file with any report.
    """
    recall = report.get("recall")
    if not isinstance(recall, dict):
        return {}
    return {name: value for name, value in recall.items() if _is_share(value)}


def _is_share(value: object) -> bool:
    return isinstance(value, float) and 0 <= value <= 1


def _encode_entry(model: KnownModel) -> bytes:
    """Serialize a model's entry for the cluster's list of trained models. Raises `ModelInvalid` if
    its training report is too large.
    """
    attributes = model._asdict()
    del attributes["name"]
    value = json.dumps(attributes, separators=(",", ":")).encode()
    if len(value) > REPORT_BYTES_MAX:
        raise ModelInvalid(
            f"the model's report is too large: {len(value)} bytes, the limit is {REPORT_BYTES_MAX}"
        )
    return value


def _decode_entry(name: str, value: bytes) -> KnownModel:
    return KnownModel(name, **json.loads(value))
