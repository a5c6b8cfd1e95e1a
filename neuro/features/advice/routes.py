"""Admin endpoints for the caching advice. Neither of them changes the configuration."""

from pydantic import Field

from neuro.edge.api.parameters import Site
from neuro.edge.api.routing import Access, Json, RequestModel, Router, Services
from neuro.features.advice.fixes import PATHS_MAX, add_rule
from neuro.features.advice.report import summarize_advice
from neuro.features.advice.status import AdviceList, AdviceRule
from neuro.features.rollout.routes import NAME_LENGTH_MAX, read_site_table
from neuro.features.rollout.status import SiteTable

router = Router()


class AdviceRequest(RequestModel):
    """A site, and a rule that the caching advice offers for it."""

    site: str = Field(max_length=NAME_LENGTH_MAX, description="Name of the site")
    rule: AdviceRule = Field(description="The setting to add")
    values: list[str] = Field(
        min_length=1, max_length=PATHS_MAX, description="Cookie names, path patterns or one recipe"
    )


@router.route("GET", "/api/v1/advice", Access.READ)
async def list_advice(services: Services, site: Site = "") -> Json[AdviceList]:
    """List why pages and assets are not cached, with the evidence and a rule if one would help."""
    return Json(await summarize_advice(services.members, site))


@router.route(
    "POST",
    "/api/v1/advice/site",
    Access.OPERATE,
    errors={404: "The site does not exist, or the node has no control plane"},
)
async def draft_site(body: AdviceRequest, services: Services) -> Json[SiteTable]:
    """Return a site with an offered rule added. Send it to `/api/v1/config/site` to apply it."""
    table = await read_site_table(services, body.site)
    table["site"] = add_rule(table["site"], body.rule, body.values)
    return Json(table)
