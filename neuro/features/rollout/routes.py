"""Admin endpoints for the cluster configuration: history, diff, push, site edits and rollback.

Reading the text of a revision requires the admin token, because it can contain origin credentials.
"""

import asyncio
import base64
import functools
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Any, Final

from fastapi import Query, Request
from pydantic import Field, field_validator

from neuro.config import LoadedConfig, site_edits
from neuro.config.sites.json_schema import describe_table
from neuro.config.sites.recipes import RECIPES
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_loader import DEFAULT_TITLE
from neuro.edge.api.routing import (
    NUMBER_MAX,
    Access,
    Actor,
    ApiError,
    FeatureServices,
    Json,
    RequestModel,
    Router,
    Services,
)
from neuro.errors import ConfigError, RevisionRejected
from neuro.features.rollout.feature import RolloutFeature
from neuro.features.rollout.site_edit_warnings import (
    warn_about_admin_origins,
    warn_about_lost_dashboard,
    warn_about_removal,
)
from neuro.features.rollout.status import (
    Difference,
    Pushed,
    RecipeRow,
    Recipes,
    Revisions,
    RevisionText,
    SiteSchema,
    SiteTable,
)

if TYPE_CHECKING:
    from neuro.features.rollout.revision_admin_commands import RevisionCommands

BODY_BYTES_MAX: Final = 112 << 20
"""Size limit of a push: the largest configuration text plus its files in Base64."""
SITE_BODY_BYTES_MAX: Final = 8 << 20
"""Size limit of a site edit: a long deny list, or a few error pages."""
NAME_LENGTH_MAX: Final = 255
"""A site is named after a host by default."""
NOTE_LENGTH_MAX: Final = 200
CANARY_S_MAX: Final = 3_600
_ERRORS_MAX: Final = 50
_NOT_FOUND: Final = {404: "The revision or site does not exist, or the node has no control plane"}
_ERRORS: Final = {
    **_NOT_FOUND,
    409: "Conflict with another revision; the message lists that revision's changes",
    503: "No quorum",
}


RevisionNumber = Annotated[
    int, Query(ge=0, le=NUMBER_MAX, description="Revision number; 0 for the active revision")
]

router = Router("revision_invalid")


class _RevisionRequest(RequestModel):
    files: dict[str, str] = Field(
        {},
        description="Base64 content of the files that the text refers to, by name. Files that "
        "are omitted stay unchanged",
    )
    note: str = Field(
        "",
        max_length=NOTE_LENGTH_MAX,
        description="One line of up to 200 characters for the history",
    )
    canary_s: int | None = Field(
        None,
        ge=0,
        le=CANARY_S_MAX,
        description="Duration of the canary phase, 0 to 3,600; default 30",
    )
    dry_run: bool = False

    @field_validator("note")
    @classmethod
    def _check_note(cls, note: str) -> str:
        if not note.isprintable():
            raise ValueError("expected one line of printable characters")
        return note


class PushRequest(_RevisionRequest):
    """A new revision of the cluster configuration."""

    text: str = Field(
        description="TOML with the sites and the tables `[https]`, `[origin]`, `[cache]` and "
        "`[policy]`"
    )
    name: str = Field("text", description="File name to use in error messages")
    base: int | None = Field(
        None, description="Reject the push unless this revision is still active"
    )


class SiteEditRequest(_RevisionRequest):
    """A revision that adds, replaces or removes one site."""

    base: int = Field(description="Reject the edit if the site has changed since this revision")
    name: str | None = Field(None, description="The site to replace or remove; omit it to add one")
    site: dict[str, Any] | None = Field(None, description="The complete new `[[site]]` table")
    remove: bool = Field(False, description="Remove the site `name`")


class BlockRequest(_RevisionRequest):
    """A revision that denies the clients that match both lists. At least one is required."""

    base: int | None = Field(
        None, description="Reject it if the site has changed since this revision"
    )
    name: str | None = Field(None, description="The site; omit it for all sites")
    networks: list[str] = Field([], description="IP addresses and networks")
    user_agents: list[str] = Field([], description="Parts of the `User-Agent` header")


class RollbackRequest(RequestModel):
    """The revision to roll back to, or the rollout to abort."""

    to: int = Field(0, description="Revision to restore; 0 for the previous one")
    stop: int | None = Field(
        None,
        description="Instead of rolling back, abort the rollout of this revision if it is still "
        "in progress",
    )
    keep_cache: bool = Field(False, description="If false, the sites that change are purged")


@router.route("GET", "/api/v1/config/history", Access.READ, errors=_NOT_FOUND)
async def list_revisions(services: Services) -> Json[Revisions]:
    """List the revisions of the cluster configuration and the revision that each node runs."""
    with _use_revisions(services) as revisions:
        return Json(await revisions.describe())


@router.route("GET", "/api/v1/config/revision", Access.OPERATE, errors=_NOT_FOUND)
async def get_revision(services: Services, number: RevisionNumber = 0) -> Json[RevisionText]:
    """Get the text of a revision, like `neurocache ctl config get`."""
    with _use_revisions(services) as revisions:
        return Json(await revisions.show(number))


@router.route("GET", "/api/v1/config/diff", Access.OPERATE, errors=_NOT_FOUND)
async def compare_revisions(
    services: Services,
    old: Annotated[
        int,
        Query(ge=0, le=NUMBER_MAX, description="Revision number; 0 for the revision before `new`"),
    ] = 0,
    new: RevisionNumber = 0,
) -> Json[Difference]:
    """Compare two revisions, like `neurocache ctl config diff`."""
    with _use_revisions(services) as revisions:
        return Json(await revisions.compare(old, new))


@router.route(
    "POST", "/api/v1/config/push", Access.OPERATE, body_bytes_max=BODY_BYTES_MAX, errors=_ERRORS
)
async def push_revision(body: PushRequest, services: Services, by: Actor) -> Json[Pushed]:
    """Roll out a new revision to all nodes, like `neurocache ctl config push`."""
    return Json(await _push(body, body.text, body.name, services, by))


@router.route("GET", "/api/v1/config/recipes", Access.READ)
async def list_recipes() -> Json[Recipes]:
    """List the recipes that a site can use."""
    rows: list[RecipeRow] = [
        {
            "name": name,
            "description": recipe.description,
            "purges": recipe.purges,
            "starter": tomllib.loads(recipe.starter).get("site", {}),
            "text": recipe.text,
            "site": tomllib.loads(recipe.text)["site"][0],
        }
        for name, recipe in RECIPES.items()
    ]
    return Json({"recipes": rows})


@router.route("GET", "/api/v1/config/schema", Access.READ)
async def get_site_schema(services: Services) -> Json[SiteSchema]:
    """Get the JSON Schema of a site, and the directories that it may serve."""
    config = services.reloader.loaded.config
    return Json(
        {
            "site": describe_table(SiteConfig),
            "directories": [*map(str, config.node.directories)],
            "has_prediction": config.prediction.enabled,
        }
    )


@router.route("GET", "/api/v1/config/site", Access.OPERATE, errors=_NOT_FOUND)
async def get_site(
    services: Services,
    name: Annotated[
        str, Query(max_length=NAME_LENGTH_MAX, description="The site's name in logs and metrics")
    ] = DEFAULT_TITLE,
) -> Json[SiteTable]:
    """Get one site of the active revision, as it is written."""
    return Json(await read_site_table(services, name))


async def read_site_table(services: FeatureServices, name: str) -> SiteTable:
    """Return a site of the active revision, or raise `ApiError`."""
    with _use_revisions(services) as revisions:
        active = await revisions.show(0)
        table = await asyncio.to_thread(site_edits.read_site, active["text"], name)
    table = table or _make_implied_table(services.reloader.loaded, name)
    return {"revision": active["number"], "site": table}


@router.route(
    "POST",
    "/api/v1/config/site",
    Access.OPERATE,
    body_bytes_max=SITE_BODY_BYTES_MAX,
    errors=_ERRORS,
)
async def edit_site(
    request: Request, body: SiteEditRequest, services: Services, by: Actor
) -> Json[Pushed]:
    """Roll out a revision that adds, replaces or removes one site, and keeps all other text."""
    if body.remove == (body.site is not None) or (body.remove and body.name is None):
        raise ApiError(400, "invalid request body: give either `site`, or `name` and `remove`")
    edit = functools.partial(_edit_text, body, services.reloader.loaded)
    sites = services.reloader.loaded.config.sites
    pushed = await _push(body, edit, "new revision", services, by)
    if body.site is None:
        pushed["warnings"] = await asyncio.to_thread(warn_about_removal, sites, body.name or "")
    else:
        pushed["warnings"] = await warn_about_admin_origins(body.site, request.scope["server"][1])
    pushed["warnings"] += warn_about_lost_dashboard(sites, body.name or "", body.site)
    return Json(pushed)


@router.route("POST", "/api/v1/config/block", Access.OPERATE, errors=_ERRORS)
async def block_client(body: BlockRequest, services: Services, by: Actor) -> Json[Pushed]:
    """Roll out a revision that puts a deny rule before the client rules of one or all sites."""
    loaded = services.reloader.loaded
    edit = functools.partial(_add_deny_rule, body, loaded)
    pushed = await _push(body, edit, "new revision", services, by)
    if body.name is None:
        pushed["replay"] += [
            f"the client is not blocked on `{site.title}`, which comes from `--site`"
            for site in loaded.local.argument_sites
        ]
    return Json(pushed)


def _add_deny_rule(body: BlockRequest, loaded: LoadedConfig, text: str) -> str:
    name = body.name or (DEFAULT_TITLE if loaded.config.origin.url is not None else None)
    if name is not None and site_edits.read_site(text, name) is None:
        text = site_edits.add_site(text, _make_implied_table(loaded, name))
    conditions = body.model_dump(include={"networks", "user_agents"}, exclude_defaults=True)
    return site_edits.prepend_rule(text, body.name, "client", conditions | {"action": "deny"})


def _edit_text(body: SiteEditRequest, loaded: LoadedConfig, text: str) -> str:
    if body.name is None:
        return site_edits.add_site(text, body.site or {})
    if site_edits.read_site(text, body.name) is not None:
        return site_edits.replace_site(text, body.name, body.site)
    implied = _make_implied_table(loaded, body.name)
    if body.site is None:
        raise ApiError(400, "cannot remove the default site: unset `origin.url` or `--origin`")
    return text if body.site == implied else site_edits.add_site(text, body.site)


def _make_implied_table(loaded: LoadedConfig, name: str) -> site_edits.Table:
    """Return the table for the site of `origin.url`. Raise `ApiError` for any other name."""
    if name == DEFAULT_TITLE and loaded.config.origin.url is not None:
        return {"name": name}
    if any(site.title == name for site in loaded.local.argument_sites):
        text = f"site `{name}` comes from `--site`: remove that flag, and add the site again"
        raise ApiError(404, text, "site_from_flag")
    raise ApiError(404, f"site `{name[:NAME_LENGTH_MAX]}` not found", "site_not_found")


async def _push(
    body: PushRequest | SiteEditRequest | BlockRequest,
    content: str | Callable[[str], str],
    name: str,
    services: FeatureServices,
    by: str,
) -> Pushed:
    try:
        files = await asyncio.to_thread(_decode_files, body.files)
    except ValueError:
        text = "invalid field `files`: expected the content of each file in Base64"
        raise ApiError(400, text) from None
    with _use_revisions(services) as revisions:

        async def push(base: int | None) -> Pushed:
            return await revisions.push(
                content,
                files,
                name=name,
                base=base,
                note=body.note,
                canary_s=body.canary_s,
                is_dry_run=body.dry_run,
                by=by,
            )

        if isinstance(body, PushRequest):
            return await push(body.base)
        return await revisions.edit_site(body.name, body.base, push, is_dry_run=body.dry_run)


@router.route("POST", "/api/v1/config/rollback", Access.OPERATE, errors=_ERRORS)
async def roll_back(body: RollbackRequest, services: Services, by: Actor) -> Json[Pushed]:
    """Abort the current rollout or roll back to an earlier revision, like `neurocache ctl config
    rollback`.
    """
    if body.stop is not None and body.to:
        raise ApiError(400, "invalid request body: give either `to` or `stop`, not both")
    with _use_revisions(services) as revisions:
        if body.stop is not None:
            return Json(await revisions.abort(body.stop, by=by))
        return Json(await revisions.roll_back(body.to, keeps_cache=body.keep_cache, by=by))


def _decode_files(files: dict[str, str]) -> dict[str, bytes]:
    return {name: base64.b64decode(data, validate=True) for name, data in files.items()}


@contextmanager
def _use_revisions(services: FeatureServices) -> Iterator[RevisionCommands]:
    """Provide the revision commands, and convert their errors to responses."""
    if (commands := services.features[RolloutFeature].commands) is None:
        text = (
            "this node has no revisions, because it runs with `--no-cluster` or has "
            "a read-only disk; edit its file and reload it"
        )
        raise ApiError(404, text, "no_revisions")
    try:
        yield commands
    except RevisionRejected as error:
        raise ApiError(error.status, error.message, error.code) from error
    except ConfigError as error:
        raise ApiError(400, "\n".join(error.faults[:_ERRORS_MAX]) or error.message) from error
