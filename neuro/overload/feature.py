"""Connects overload protection to the sites, the origin pools and the engine's fetches."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import TYPE_CHECKING

from neuro.edge.feature import Feature
from neuro.overload.admission_registry import AdmissionRegistry
from neuro.overload.slot_queries import SlotQueries
from neuro.overload.status import OverloadFields, OverloadStats
from neuro.overload.waiting_page import CHALLENGE_POLICY
from neuro.telemetry.alerts import make_alerts

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Iterator,
        Sequence,
    )

    from neuro.edge.service import EdgeService
    from neuro.engine.settings import SiteSettings
    from neuro.overload.admission import AdmissionController
    from neuro.overload.priority_classifier import PriorityClassifier
    from neuro.overload.status import OriginOverload
    from neuro.sites.site import Site
    from neuro.telemetry.alerts import Row
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats


class OverloadFeature(Feature):
    """Overload protection for all origins of a node."""

    routes = ("neuro.overload.routes",)
    schema_fields = {"LiveEvent": OverloadFields}

    def __init__(self, edge: EdgeService) -> None:
        self._edge = edge
        self.registry = AdmissionRegistry(edge.store.slab.hash, edge.clock)
        self._slot_queries = SlotQueries(
            edge.queries, lambda origin: edge.upstreams.pools[origin].slots, self._find_classifier
        )
        self.request_services = (self.registry, self._slot_queries)

    async def _lifespan(self) -> AsyncIterator[None]:
        feed, data_dir = self._edge.access, self._edge.data_dir
        async with self.registry.learn(feed, data_dir) if data_dir else contextlib.nullcontext():
            yield

    def get_controller(self, url: str) -> AdmissionController:
        """Return the admission controller for the connection pool of an origin."""
        return self.registry.get_controller(url)

    def list_overloaded(self) -> set[str]:
        """Return the URLs of the origins that are overloaded."""
        return self.registry.list_overloaded()

    def count_shed(self) -> int:
        """Return the number of requests that were shed with 503."""
        return self.registry.clients.shed_count

    def set_cookie_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the secrets, newest first, that sign queue cookies."""
        self.registry.clients.cookies.set_keys(keys)

    def open_site(self, _settings: SiteSettings, site: Site, /) -> Site:
        self.registry.add_site(site.rules, sorted(site.origins.urls))
        has_challenge = site.rules.config.overload.challenge
        return replace(site, overload_challenge=CHALLENGE_POLICY) if has_challenge else site

    def retain_sites(self, sites: Sequence[Site]) -> None:
        self.registry.install((site.rules, site.origins.urls) for site in sites)

    def describe_live(self) -> OverloadFields:
        return {"overload": self.registry.describe()}

    def read_metrics(self) -> Iterator[Stats]:
        yield OverloadStats, self.registry.stats()

    def list_alerts(self, _status: object) -> list[Alert]:
        origins = self.registry.describe()["origins"]
        overloaded = (each for each in origins if each["overloaded_for_s"] is not None)
        return make_alerts("traffic", map(_make_overload_alert, overloaded))

    def _find_classifier(self, authority: bytes) -> PriorityClassifier | None:
        site = self._edge.sites.find(authority)
        return None if site is None else self.registry.get_classifier(site.rules)


def _make_overload_alert(overload: OriginOverload) -> Row:
    done = (
        "requests are being queued"
        if overload["is_active"]
        else "overload protection is in dry-run mode"
    )
    return (
        "warning",
        f"origin {overload['url']} is overloaded: {done}",
        "neurocache ctl site overload",
    )
