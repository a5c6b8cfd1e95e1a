"""The list of a node's features. It is the only module of the server that imports them.

Features start in this order, and stop in reverse. One that needs another comes after it, and
receives it as a small protocol. `features.find` makes such a dependency optional.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.features.advice.feature import AdviceFeature
from neuro.features.dns.feature import DnsFeature
from neuro.features.explain.feature import ExplainFeature
from neuro.features.freshness.feature import FreshnessFeature
from neuro.features.images.feature import ImageFeature
from neuro.features.learning.feature import PredictionFeature
from neuro.features.learning.training_feature import TrainingFeature
from neuro.features.objects.feature import ObjectFeature
from neuro.features.purge.feature import PurgeFeature
from neuro.features.rollout.feature import RolloutFeature
from neuro.features.tls.acme_challenges import DnsChallenges
from neuro.features.tls.feature import TlsFeature
from neuro.server.edge_settings import make_edge_settings

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from contextlib import AsyncExitStack

    from neuro.cluster.coordination.member_calls import Calls
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.feature import Feature, Features
    from neuro.edge.service import EdgeService
    from neuro.server.edge_settings import EdgeSettingsBuilder
    from neuro.server.reload import Reloader


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeParts:
    """What a node offers to the constructors of its features."""

    config: Config
    edge: EdgeService
    control: Control | None
    """None without a cluster."""
    calls: Calls
    features: Features
    """The features that have started so far."""
    preloaded: Mapping[type[Feature], Any]
    """The results of `Feature.preload`."""
    reloader: Reloader
    settings_builder: EdgeSettingsBuilder
    is_ready: Callable[[], bool]
    is_first_worker: bool
    is_read_only: bool
    """Whether the data directory is read-only, so that the node runs without a cache."""


FEATURES: Final[Mapping[type[Feature], Callable[[NodeParts], Feature]]] = {
    ImageFeature: lambda node: ImageFeature(node.edge),
    ObjectFeature: lambda node: ObjectFeature(
        node.edge, node.control, leaves_on_shutdown=node.config.cluster.leave_on_shutdown
    ),
    PurgeFeature: lambda node: PurgeFeature(
        node.config, node.edge, node.control, has_cache=not node.is_read_only
    ),
    FreshnessFeature: lambda node: FreshnessFeature(
        node.edge, node.calls, node.features[PurgeFeature], node=node.config.node.id
    ),
    PredictionFeature: lambda node: PredictionFeature(
        node.edge, node.features[FreshnessFeature], node.features[PurgeFeature]
    ),
    TrainingFeature: lambda node: TrainingFeature(
        node.config, node.edge, node.control, node.calls, node.features[PredictionFeature]
    ),
    ExplainFeature: lambda node: ExplainFeature(
        node.edge,
        purges=node.features[PurgeFeature].history,
        staleness=node.features[FreshnessFeature],
    ),
    DnsFeature: lambda node: DnsFeature(node.config, node.control, node.edge.port, node.is_ready),
    TlsFeature: lambda node: TlsFeature(
        node.config,
        node.edge,
        node.control,
        node.preloaded[TlsFeature],
        dns=node.features.find(DnsChallenges),
    ),
    AdviceFeature: lambda node: AdviceFeature(
        node.edge,
        node.calls,
        node.features[FreshnessFeature].parser,
        node.features[FreshnessFeature].has_copy,
        partial(make_edge_settings, name="site-test"),
    ),
    # This must stay last, because its start may apply a revision to all other features.
    RolloutFeature: lambda node: RolloutFeature(
        node.edge,
        node.control,
        node.reloader,
        node.settings_builder,
        node.features,
        purger=node.features[PurgeFeature].purger,
        is_first_worker=node.is_first_worker,
    ),
}


async def start_features(
    kinds: Iterable[type[Feature]],
    node: NodeParts,
    service_stack: AsyncExitStack,
    request_stack: AsyncExitStack,
) -> None:
    """Create and enter features. `request_stack` gets their parts that requests in flight need."""
    for kind in kinds:
        feature = FEATURES[kind](node)
        for service in feature.request_services:
            await request_stack.enter_async_context(service)
        node.features.add(await service_stack.enter_async_context(feature))
