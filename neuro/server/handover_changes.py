"""Carries the changes that an operator makes during a restart over to the new worker.

The new worker reads its configuration while the old one still serves, and it starts undrained. The
old worker therefore reports each reload and drain to the supervisor before acknowledging it. The
supervisor passes on those that were made since the restart began, and the new worker repeats them
before it serves. All other changes are in the data directory or the cluster.

The two workers can have different versions, so the names and values below must not change.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Final

from neuro.errors import StartError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.cluster.lifecycle.membership_admin import MembershipAdmin
    from neuro.server.reload import Reloader
    from neuro.server.supervisor.worker_link import WorkerLink

_RELOAD: Final = "reload"
_DRAIN: Final = "drain"
_REQUESTER: Final = "restart"


class HandoverChanges:
    """Reporter of this worker's changes, which also repeats those of the previous worker."""

    def __init__(self, link: WorkerLink | None) -> None:
        self._link = link

    def report_reload(self) -> None:
        """Report that the configuration file has been reloaded."""
        self._report(_RELOAD, True)

    def report_drain(self, *, is_drained: bool) -> None:
        """Report that a drain has begun or ended."""
        self._report(_DRAIN, is_drained)

    def _report(self, name: str, value: bool) -> None:
        if self._link is not None:
            self._link.report_change(name, json.dumps(value))

    @property
    def _inherited(self) -> Mapping[str, str]:
        return {} if self._link is None else self._link.changes

    async def repeat_reload(self, reloader: Reloader) -> bool:
        """Reload the configuration if the previous worker has done so, and return whether it has.

        Raises:
            StartError: The file has become invalid since. The supervisor then returns to the
                previous version, with the configuration of that reload.
        """
        if _RELOAD not in self._inherited:
            return False
        if errors := (await reloader.run(by=_REQUESTER)).errors:
            raise StartError(f"cannot repeat a reload from during the restart: {'; '.join(errors)}")
        return True

    async def repeat_drain(self, membership: MembershipAdmin) -> None:
        """Drain this worker if the previous one was drained during the restart."""
        if json.loads(self._inherited.get(_DRAIN, "false")):
            await membership.drain(is_drained=True, by=_REQUESTER)
