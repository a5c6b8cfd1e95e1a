"""Brings the files of this node in line with what its group has decided about trained models.

Owns the way of a file: from whoever trained it into the cache, from there onto the disk of each
node, by its hash. Never a reason for a node to fail: without the file, or with a damaged one, it
goes on with what it had, and says so.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from neuro.cluster.secrets.local_store import FileVault
from neuro.errors import NeuroCacheError
from neuro.objects.cluster_blobs import key_of
from neuro.prefetch.erasure import Forgetting
from neuro.prefetch.predictors.model_card import (
    MODEL_BYTES_MAX,
    ModelInvalid,
    name_model,
    read_card,
)
from neuro.prefetch.predictors.model_predictor import SHOWN
from neuro.prefetch.predictors.model_store import DIRECTORY_NAME, ModelFolder
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.cluster.secrets.local_store import Vault
    from neuro.cluster.service.membership_admin import Control
    from neuro.config import Config
    from neuro.objects.cluster_blobs import GroupFiles
    from neuro.peers.service import PeerContent
    from neuro.prefetch.scheduler import Prediction

_log = logging.getLogger("neuro.server")

LOOK_S: Final = 30.0
"""Between looks whether others still find the file here: the cache may have evicted it."""
AGAIN_S: Final = 1.0
AGAIN_S_MAX: Final = 60.0
"""Between attempts to get a file that nobody has given yet."""
TELLING_FAILURE: Final = 2
"""Names travel faster than files, so that the first attempt may well be too early."""
_LOCAL: Final = "record"
"""Where a node that is in no group keeps what others keep together."""
_KNOWN: Final = "models/known/"
_IN_USE: Final = "models/in-use"
MODELS_MAX: Final = 16
"""Remembered; one a week is a season."""
EARLIER_MAX: Final = 16
"""Models that `rollback` can go back through."""
NONE: Final = "-"
"""Stands for a time without a model."""
REPORT_BYTES_MAX: Final = 16_384


class ModelSyncEdge(Protocol):
    """The parts of the edge service needed to distribute and load prediction models."""

    @property
    def peers(self) -> PeerContent | None: ...

    @property
    def files(self) -> GroupFiles: ...

    @property
    def prediction(self) -> Prediction | None: ...


@contextlib.asynccontextmanager
async def following_models(
    config: Config, edge: ModelSyncEdge, control: Control | None
) -> AsyncIterator[ModelKeeper | None]:
    """The keeper of a node, at work; None where nothing is predicted.

    Args:
        control: the node's way to its group, if there is any.
    """
    if not config.prediction.enabled:
        yield None
        return
    plane = None if control is None else control.plane
    directory = config.node.data_dir / DIRECTORY_NAME
    vault = FileVault(directory, _LOCAL) if plane is None else plane.secrets

    def find_holders(name: str) -> list[str]:
        return [] if edge.peers is None else edge.peers.sources.find_holders(key_of(name))

    keeper = ModelKeeper(ModelFolder(directory), vault, edge.files, find_holders, config.node.id)
    keeper.start()
    if edge.prediction is not None:
        keeper.forgetting = Forgetting(vault, edge.prediction.forget_urls)
        keeper.forgetting.start()
    try:
        yield keeper
    finally:
        if keeper.forgetting is not None:
            await keeper.forgetting.stop()
        await keeper.stop()


class ModelKeeper:
    """One node's; `start` once, then `stop` once. All calls belong to the event loop."""

    def __init__(
        self,
        folder: ModelFolder,
        vault: Vault,
        files: GroupFiles,
        find_holders: Callable[[str], list[str]],
        node: int,
    ) -> None:
        self._folder = folder
        self._files = files
        self._find_holders = find_holders
        self._node = node
        self._vault = vault
        self._record = ModelRecord(vault)
        self._has_changed = asyncio.Event()
        self._leave: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None
        self._fault = ""
        self.forgetting: Forgetting | None = None

    def start(self) -> None:
        """Follows the group from now on."""
        self._leave = self._vault.watch(self._has_changed.set)
        self._task = keep_running(self._run, "model sync")

    async def stop(self) -> None:
        """Ends that."""
        if self._leave is not None:
            self._leave()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    # ------------------------------------------------------ what people ask

    async def describe(self) -> dict[str, Any]:
        """All models, the latest first, and why the one in use is not here; plain JSON."""
        return {
            "error": self._fault,
            "models": [self._describe(model) for model in self._record.list_all()],
        }

    async def show(self, start: str) -> dict[str, Any]:
        """One model with its URLs, as far as this node has it.

        Raises:
            ModelInvalid: no model, or several, begin so; or its file is damaged.
        """
        model = self._record.find(start)
        urls: list[str] = []
        if self._folder.has(model.name):
            card = read_card(await asyncio.to_thread(self._folder.read, model.name))
            urls = list(card.urls)
        return {**self._describe(model), "report": model.report, "urls": urls}

    async def add(self, data: bytes, *, is_for_use: bool) -> dict[str, Any]:
        """Gives a model to the group, and puts it in use if that is wanted.

        Raises:
            ModelInvalid: it is none.
            OSError, NeuroCacheError: it can not be kept now.
        """
        card, name = read_card(data), name_model(data)
        await asyncio.to_thread(self._folder.add, data)
        known = KnownModel(name, int(time.time()), len(data), len(card.urls), card.report)
        await self._record.add(known)
        if is_for_use:
            await self._files.offer(name, data)
            await self._record.put_in_use(name)
        return self._describe(self._record.find(name))

    async def put_in_use(self, start: str) -> dict[str, Any]:
        """Every node uses this model from now on, or none where `start` is empty.

        Raises:
            ModelInvalid: no model, or several, begin so.
            OSError, NeuroCacheError: the group can not be told now.
        """
        await self._record.put_in_use(self._record.find(start).name if start else "")
        return {"active": self._record.in_use[:SHOWN]}

    async def roll_back(self) -> dict[str, Any]:
        """Back to what was in use before.

        Raises:
            ModelInvalid: there was nothing.
            OSError, NeuroCacheError: the group can not be told now.
        """
        await self._record.roll_back()
        return {"active": self._record.in_use[:SHOWN]}

    def _describe(self, model: KnownModel) -> dict[str, Any]:
        holders = set(self._find_holders(model.name))
        if self._folder.has(model.name):
            holders.add(str(self._node))
        return {
            "model": model.name[:SHOWN],
            "active": model.name == self._record.in_use,
            "made_s": model.made_s,
            "size_bytes": model.size_bytes,
            "url_count": model.url_count,
            "scores": model.report.get("scores", {}),
            "nodes": sorted(holders, key=int),
        }

    # ----------------------------------------------------------- the file

    async def _run(self) -> None:
        failures = 0
        await self._vault.wait_current()  # an old log would take back what was decided since
        while True:
            self._has_changed.clear()
            wanted = self._record.in_use
            fault = await self._follow(wanted)
            failures = failures + 1 if fault else 0
            if failures == TELLING_FAILURE:
                _log.warning("model sync failed", extra={"reason": fault})
            self._fault = fault
            pause_s = min(AGAIN_S * 2**failures, AGAIN_S_MAX)
            try:
                async with asyncio.timeout(pause_s if fault else LOOK_S):
                    await self._has_changed.wait()
            except TimeoutError:
                continue

    async def _follow(self, name: str) -> str:
        """Uses what the group uses; why not, or an empty text."""
        try:
            if name and not await self._has(name):
                data = await self._files.fetch(name, MODEL_BYTES_MAX)
                if data is None:
                    return f"cannot download model `{name[:12]}` from any node"
                await asyncio.to_thread(self._folder.add, data)
                _log.info("model downloaded", extra={"model": name[:12]})
            await asyncio.to_thread(self._folder.activate, name)
            if name and not self._files.is_offered(name):
                await self._files.offer(name, await asyncio.to_thread(self._folder.read, name))
        except (OSError, NeuroCacheError) as error:
            return str(error)
        return ""

    async def _has(self, name: str) -> bool:
        """Whether the file is here and whole."""
        try:
            await asyncio.to_thread(self._folder.read, name)
        except (ModelInvalid, FileNotFoundError):
            return False
        return True


# -- Which trained models a group knows, and which of them is in use.


class KnownModel(NamedTuple):
    """What the group remembers of a model."""

    name: str
    made_s: int  # wall seconds, when it was given to the group
    size_bytes: int
    url_count: int
    report: dict[str, Any]  # of its training


class ModelRecord:
    """The group's models; reads never wait, writes may raise what `Vault.put` does."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def list_all(self) -> list[KnownModel]:
        """The latest first."""
        found = self._vault.items(_KNOWN)
        models = [_read(name.removeprefix(_KNOWN), value) for name, value in found.items()]
        return sorted(models, key=lambda model: (model.made_s, model.name), reverse=True)

    def find(self, start: str) -> KnownModel:
        """The model whose name begins so; with nothing the one in use.

        Raises:
            ModelInvalid: there is none, or more than one.
        """
        start = start or self.in_use
        if not start:
            raise ModelInvalid("no model is active")
        found = [model for model in self.list_all() if model.name.startswith(start)]
        if len(found) != 1:
            said = "no model name starts" if not found else f"{len(found)} model names start"
            raise ModelInvalid(f"{said} with `{start[:64]}`: expected exactly one match")
        return found[0]

    @property
    def in_use(self) -> str:
        """The name of the model in use; empty for none."""
        latest = self._read_earlier()[-1]
        return "" if latest == NONE else latest

    async def add(self, model: KnownModel) -> None:
        """Remembers a model; of too many the oldest that nobody could go back to is forgotten."""
        facts = model._asdict()
        del facts["name"]
        value = json.dumps(facts, separators=(",", ":")).encode()
        if len(value) > REPORT_BYTES_MAX:
            raise ModelInvalid(
                f"the model's report is too large: {len(value)} bytes, the limit is "
                f"{REPORT_BYTES_MAX}"
            )
        known = [each for each in self.list_all() if each.name != model.name]
        wanted = self._read_earlier()
        for old in known[MODELS_MAX - 1 :]:
            if old.name not in wanted:
                await self._vault.put(_KNOWN + old.name, None)
        await self._vault.put(_KNOWN + model.name, value)

    async def put_in_use(self, name: str) -> None:
        """From now on this model, or none with an empty name."""
        earlier = self._read_earlier()
        if earlier[-1] != (name or NONE):
            await self._write_earlier([*earlier, name or NONE])

    async def roll_back(self) -> None:
        """Back to what was in use before.

        Raises:
            ModelInvalid: there was nothing.
        """
        earlier = self._read_earlier()[:-1]
        if not earlier:
            raise ModelInvalid("cannot roll back: no model was active before this one")
        await self._write_earlier(earlier)

    def _read_earlier(self) -> list[str]:
        """What was in use, the present one last; never empty."""
        return self._vault.items(_IN_USE).get(_IN_USE, b"").decode("ascii").split() or [NONE]

    async def _write_earlier(self, names: list[str]) -> None:
        await self._vault.put(_IN_USE, " ".join(names[-EARLIER_MAX:]).encode("ascii"))


def _read(name: str, value: bytes) -> KnownModel:
    return KnownModel(name, **json.loads(value))
