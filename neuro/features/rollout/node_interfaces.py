"""Interfaces through which a rollout validates and applies a configuration revision on a node.

`neuro.server` and other features implement them, and this package may import neither.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.config import Config, LoadedConfig
    from neuro.config.revision import SharedText
    from neuro.engine.cache.purge_rule import Selector
    from neuro.engine.settings import EdgeSettings


class ConfigReloader(Protocol):
    """Holder of the node's active configuration, whose cluster-wide part can be replaced."""

    @property
    def loaded(self) -> LoadedConfig:
        """The active configuration."""

    async def list_unusable_files(self) -> set[Path]:
        """Return the files and directories that cause the faults of sites."""

    async def preview_cluster_config(
        self, shared: SharedText, *, is_proposal: bool = False
    ) -> LoadedConfig:
        """Merge the cluster configuration `shared` with the local settings, without applying it."""

    async def apply_cluster_config(self, shared: SharedText) -> None:
        """Apply the cluster configuration `shared` to the running node."""

    async def confirm_file(self, shared: SharedText) -> bool:
        """Return whether `shared` equals the running file, and if so make it the revision."""

    async def set_revision_missing(self, *, is_missing: bool) -> None:
        """Make a node that runs no revision respond with 503, or serve its own sites again."""


class EdgeSettingsFactory(Protocol):
    """Converter from a node's configuration to the settings of its edge service."""

    def set_marker(self, mark: Callable[[EdgeSettings], EdgeSettings] | None) -> None:
        """Adjust the settings of later reloads. A canary tags the objects that it caches."""

    def make(self, config: Config) -> EdgeSettings:
        """Build the edge settings for `config`. May block on reading files."""


class Purger(Protocol):
    """The purges that remove what a canary or a rolled-back revision has cached."""

    async def purge(
        self, selectors: Sequence[Selector], *, is_soft: bool, actor: str
    ) -> object: ...
    async def purge_locally(self, selectors: Sequence[Selector], *, actor: str) -> None: ...
    def hide_matching(self, selectors: Sequence[Selector]) -> None: ...
    def block_rules(self, digest: bytes) -> None: ...
