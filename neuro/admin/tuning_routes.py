"""Admin endpoint for the state of automatic tuning.

The state contains no URLs or client addresses, so reading it needs no authorization.
"""

from neuro.admin.routing import Access, Json, Router, Services
from neuro.learning.status.tuning import Policy

router = Router()


@router.route("GET", "/api/v1/policy", Access.PUBLIC)
async def get_policy(services: Services) -> Json[Policy]:
    """Get the tuning goal, the rewards and the value of each knob."""
    return Json(services.policy.describe())
