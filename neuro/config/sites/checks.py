"""Schema of `[site.checks]`: background checks that keep a site's pages cached and current."""

from __future__ import annotations

from dataclasses import dataclass

from neuro.config.option_declaration import option
from neuro.config.sites.conditions import PATHS
from neuro.config.value_types import INTEGER, TEXT


@dataclass(frozen=True, slots=True, kw_only=True)
class ChecksConfig:
    """Background checks, which fetch the sitemap's pages and revalidate pages after an edit.

    The content recipes enable them. They require prediction.
    """

    origin_percent: int = option(
        INTEGER,
        "Origin time for background checks, as a percentage of one origin worker. A busy site may "
        "instead use 6 times this percentage of the origin time that its clients cause. 0 disables "
        "the checks and the detection of edits. The content recipes set 5",
        default=0,
        minimum=0,
        maximum=100,
        is_public=True,
    )
    sitemap: str = option(TEXT, "URL of the sitemap", default="", is_public=True)
    edit_paths: tuple[str, ...] = option(
        PATHS,
        "Paths to which editors send their write requests. The node learns other such paths, but "
        "only after an edit there has been noticed in the background",
        default=(),
        is_public=False,
    )
