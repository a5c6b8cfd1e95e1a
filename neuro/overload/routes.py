"""Admin endpoint for the state of overload protection."""

from neuro.api.routing import Access, Json, Router, Services
from neuro.overload.feature import OverloadFeature
from neuro.overload.status import Overload

router = Router()


@router.route("GET", "/api/v1/overload", Access.PUBLIC)
async def get_overload(services: Services) -> Json[Overload]:
    """Get the overload protection state and counters of each origin."""
    return Json(services.features[OverloadFeature].registry.describe())
