"""Interfaces through which a rollout validates and applies a configuration revision on a node.

`neuro.server` implements them. They are declared here because it is a higher layer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from neuro.rollout.canary_response_counts import SiteCountSource

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.config import Config, LoadedConfig
    from neuro.config.revision import SharedText
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.engine.settings import EdgeSettings, OriginSettings
    from neuro.native import RequestEvent
    from neuro.telemetry.schemas.counters import EdgeStats


class CertificateLoader(Protocol):
    """The service that loads the certificates of a configuration."""

    async def prepare(self, config: Config) -> object:
        """Load the certificates without serving them. Raises `ConfigError` if they are unusable."""


class ConfigReloader(Protocol):
    """Holder of the node's active configuration, whose cluster-wide part can be replaced."""

    @property
    def loaded(self) -> LoadedConfig:
        """The active configuration."""

    async def preview_cluster_config(self, shared: SharedText) -> LoadedConfig:
        """Merge the cluster configuration `shared` with the local settings, without applying it."""

    async def apply_cluster_config(self, shared: SharedText) -> None:
        """Apply the cluster configuration `shared` to the running node."""

    async def confirm_file(self, shared: SharedText) -> bool:
        """Return whether `shared` equals the running file, and if so make it the revision."""

    async def set_revision_missing(self, *, is_missing: bool) -> None:
        """Make a node that runs no revision respond with 503, or serve its own sites again."""


class EdgeSettingsFactory(Protocol):
    """Converter from a node's configuration to the settings of its edge service."""

    mark: Callable[[EdgeSettings], EdgeSettings]
    """Applied to every result of `make`. A canary uses it to tag the objects that it caches."""

    def make(self, config: Config) -> EdgeSettings:
        """Build the edge settings for `config`. May block on reading files."""


class RolloutEdge(SiteCountSource, Protocol):
    """The parts of the edge service needed to validate a revision and to monitor its canary."""

    @property
    def access(self) -> AccessFeed: ...

    async def check(self, settings: EdgeSettings) -> None: ...

    async def probe_origin(self, settings: OriginSettings) -> str: ...

    def watch_responses(self, listener: Callable[[RequestEvent, int], None]) -> None: ...

    def stats(self) -> EdgeStats: ...

    def count_shed(self) -> int: ...
