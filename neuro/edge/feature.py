"""The interface between a node and its features.

A feature overrides the methods that it needs, and `neuro.server.assembly` lists it. The edge, the
reports and the admin API then call these methods on all features, without importing any of them.
"""

# ruff: noqa: ARG002, ARG003  (the default methods ignore their arguments)

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from neuro.config import Config
    from neuro.config.site_dependencies import SiteFault
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.settings import EdgeSettings, SiteSettings
    from neuro.telemetry.alerts import Problem
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats
    from neuro.util.service import Commit

_Kind = TypeVar("_Kind")


class Feature(Service):
    """A service that adds behavior, routes, status and metrics to a node.

    It is entered before the edge has sites or accepts connections. At a restart, it exits before
    the requests in flight have finished, because the next process needs its files and ports.
    """

    routes: ClassVar[Sequence[str]] = ()
    """The modules with an admin `router`. They are imported when the admin API is first used."""
    schema_fields: ClassVar[Mapping[str, type]] = {}
    """The fields that it adds to the node's documents, as a `TypedDict` by OpenAPI schema name."""
    request_services: Sequence[Service] = ()
    """The parts that requests in flight need. They exit only after the engine has stopped."""

    # ----------------------------------------------------------- lifecycle

    @classmethod
    def list_lazy_modules(cls, config: Config) -> Iterable[str]:
        """Return the modules that it may import later, when an upgrade may have replaced them."""
        return ()

    @classmethod
    def preload(cls, config: Config, *, has_data_directory: bool) -> Any:
        """Do slow or fallible work before the node binds, and return an input for the constructor.

        Args:
            has_data_directory: False at a restart, while the previous process still serves.

        Raises:
            ConfigError: The node cannot start with this configuration.
        """

    async def finish_start(self, *, is_first_worker: bool) -> None:
        """Do the last steps before the first connection, once the active revision is applied.

        Clients may be waiting, so every wait needs a time limit.
        """

    async def prepare(self, config: Config) -> Commit:
        """Do everything that can fail in a reload, without changing the node's behavior.

        The result is dropped without a call if another service rejects the configuration, and when
        a rollout only validates a revision.

        Raises:
            ConfigError, OSError: The configuration is rejected.
        """
        return lambda: None

    async def settle(self) -> None:
        """Finish the slow work that follows a commit, before the reload is acknowledged."""

    async def leave(self) -> None:
        """Delay a shutdown while clients move to other nodes. The node is already unready."""

    # --------------------------------------------------------------- sites

    async def find_site_faults(self, config: Config, /) -> Iterable[SiteFault]:
        """Return what it cannot provide to single sites. `prepare` must not fail for these."""
        return ()

    def install_sites(self, settings: EdgeSettings, table: SiteTable, /) -> None:
        """Follow a site table that has just become active. Must not fail."""

    def open_site(self, settings: SiteSettings, site: Site, /) -> Site:
        """Return the site, or a changed copy, before its first request is served."""
        return site

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Drop the state of all sites except these, which are open after a start or reload."""

    # ------------------------------------------------------------- reports

    async def extend_banner(self, config: Config) -> list[str]:
        """Return text to print after the startup banner. It is called only on a terminal."""
        return []

    def describe_status(self) -> Mapping[str, object]:
        """Return its fields of `/api/v1/status`. A section that exists already is extended."""
        return {}

    def describe_live(self) -> Mapping[str, object]:
        """Return this feature's fields of the event that the dashboard receives every second."""
        return {}

    def read_metrics(self) -> Iterable[Stats]:
        """Return the declarations and current values of its Prometheus metrics."""
        return ()

    def count_savings(self) -> Mapping[str, int]:
        """Return its cumulative counters of the analytics, by the keys of `Savings`."""
        return {}

    def list_alerts(self, status: Any, /) -> Iterable[Alert]:
        """Return its problems that need an operator. `status` has its fields of the status."""
        return ()

    def find_unready_reasons(self) -> Iterable[str]:
        """Return the codes of its problems that make `/readyz` fail."""
        return ()

    def find_lag_warnings(self) -> Iterable[str]:
        """Return the reason codes if it lags behind the cluster. Other members see them too."""
        return ()

    def find_problems(self) -> Iterable[Problem]:
        """Return its reasons why the cluster is not healthy. They also become alerts."""
        return ()

    def find_warnings(self) -> Iterable[str]:
        """Return the codes of its other problems, which `/readyz` only lists."""
        return ()


class Features:
    """The running features of a node, in the order of their start."""

    def __init__(self) -> None:
        self._all: list[Feature] = []
        self._found: dict[object, Feature | None] = {}  # Testing a protocol is slow.

    def __iter__(self) -> Iterator[Feature]:
        return iter(self._all)

    def __getitem__(self, kind: Callable[..., _Kind]) -> _Kind:
        """Like `find`, but raise `KeyError` if there is no such feature."""
        if (feature := self.find(kind)) is None:
            raise KeyError(kind)
        return feature

    def add(self, feature: Feature) -> None:
        """Include a feature in all calls from now on."""
        self._all.append(feature)
        self._found.clear()

    def find(self, kind: Callable[..., _Kind]) -> _Kind | None:
        """Return the first feature of a class or a runtime-checkable protocol, or None."""
        if kind not in self._found:
            matches = (each for each in self._all if isinstance(each, cast("type", kind)))
            self._found[kind] = next(matches, None)
        return cast("_Kind | None", self._found[kind])
