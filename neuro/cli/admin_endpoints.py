"""The admin API endpoints that the CLI calls, each with the type of its response.

The types are imported only for mypy. A test compares this list with the routes of
`neuro.server.admin`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlencode

if TYPE_CHECKING:
    from neuro.cli.node_status import Status
    from neuro.features.advice.status import AdviceList, SiteTest
    from neuro.features.explain.status import ExplainResponse
    from neuro.features.freshness.status import PageViewReport, WarmResult
    from neuro.features.learning.status.policy import Policy
    from neuro.features.learning.status.prediction import (
        ActiveModel,
        Forgotten,
        KnownModel,
        ModelList,
        Patterns,
        Prediction,
        Successors,
    )
    from neuro.features.purge.status import PurgeReport
    from neuro.features.rollout.status import Difference, Pushed, Revisions, RevisionText
    from neuro.telemetry.schemas.cache import ObjectList
    from neuro.telemetry.schemas.members import NodeList
    from neuro.telemetry.schemas.sessions import Code, Ended
    from neuro.telemetry.schemas.stats import (
        Analytics,
        LogLine,
        Readiness,
        Reload,
        Restart,
        Site,
        SiteList,
    )


class Endpoint[Response_co]:
    """The request target of an endpoint, with its response type as the type parameter."""

    def __init__(self, path: str) -> None:
        self.path = path

    def with_query(self, **parameters: str | int) -> Endpoint[Response_co]:
        """Return the same endpoint with a query string."""
        return Endpoint(f"{self.path}?{urlencode(parameters)}") if parameters else self


READINESS: Endpoint[Readiness] = Endpoint("/readyz")
STATUS: Endpoint[Status] = Endpoint("/api/v1/status")
CONFIG: Endpoint[dict[str, str]] = Endpoint("/api/v1/config")
RELOAD: Endpoint[Reload] = Endpoint("/api/v1/config/reload")
RESTART: Endpoint[Restart] = Endpoint("/api/v1/restart")
DRAIN: Endpoint[Readiness] = Endpoint("/api/v1/drain")
LOG: Endpoint[LogLine] = Endpoint("/api/v1/log")
ANALYTICS: Endpoint[Analytics] = Endpoint("/api/v1/analytics")
ADVICE: Endpoint[AdviceList] = Endpoint("/api/v1/advice")
SITE_TEST: Endpoint[SiteTest] = Endpoint("/api/v1/advice/site-test")
SITE: Endpoint[Site] = Endpoint("/api/v1/site")
SITES: Endpoint[SiteList] = Endpoint("/api/v1/sites")
OBJECTS: Endpoint[ObjectList] = Endpoint("/api/v1/objects")
EXPLAIN: Endpoint[ExplainResponse] = Endpoint("/api/v1/explain")
PURGE: Endpoint[PurgeReport] = Endpoint("/api/v1/purge")
WARM: Endpoint[WarmResult] = Endpoint("/api/v1/warm")
LOGIN_CODE: Endpoint[Code] = Endpoint("/api/v1/session/code")
REVOKE_SESSIONS: Endpoint[Ended] = Endpoint("/api/v1/session/revoke")
FORGET_MEMBER: Endpoint[NodeList] = Endpoint("/api/v1/members/forget")
CONFIG_HISTORY: Endpoint[Revisions] = Endpoint("/api/v1/config/history")
CONFIG_REVISION: Endpoint[RevisionText] = Endpoint("/api/v1/config/revision")
CONFIG_DIFF: Endpoint[Difference] = Endpoint("/api/v1/config/diff")
CONFIG_PUSH: Endpoint[Pushed] = Endpoint("/api/v1/config/push")
CONFIG_SITE: Endpoint[Pushed] = Endpoint("/api/v1/config/site")
CONFIG_ROLLBACK: Endpoint[Pushed] = Endpoint("/api/v1/config/rollback")
PATTERNS: Endpoint[Patterns] = Endpoint("/api/v1/patterns")
PREDICTION: Endpoint[Prediction] = Endpoint("/api/v1/prediction")
PREDICTION_NEXT: Endpoint[Successors] = Endpoint("/api/v1/prediction/next")
PREDICTION_FORGET: Endpoint[Forgotten] = Endpoint("/api/v1/prediction/forget")
PAGE_VIEWS: Endpoint[PageViewReport] = Endpoint("/api/v1/page-views")
POLICY: Endpoint[Policy] = Endpoint("/api/v1/policy")
MODEL_SEND: Endpoint[KnownModel] = Endpoint("/api/v1/models")
MODELS: Endpoint[ModelList] = Endpoint("/api/v1/models")
MODEL_ACTIVATE: Endpoint[ActiveModel] = Endpoint("/api/v1/models/activate")
