"""Schemas of the cluster configuration: revisions and their rollout."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired, TypedDict

RevisionState = Literal["active", "rolling_out", "superseded", "aborted"]


class Pushed(TypedDict):
    """A revision whose rollout has started."""

    number: Annotated[int, "0 for a dry run, or if nothing changed"]
    lines: Annotated[list[str], "Description of the changes"]
    replay: Annotated[list[str], "How the revision would affect this node's recent requests"]
    warnings: NotRequired[Annotated[list[str], "What a site edit may publish by mistake"]]


class Difference(TypedDict):
    """The differences between two revisions."""

    old: int
    new: int
    lines: list[str]


class RevisionText(TypedDict):
    """The content of one revision."""

    number: int
    text: str
    files: Annotated[list[str], "Names of the files stored with the revision"]


class RevisionRow(TypedDict):
    """One entry of the revision history."""

    number: int
    state: RevisionState
    at: Annotated[int, "Unix time of the push"]
    node: Annotated[int, "Node that received the push"]
    note: str
    canary_s: int
    decision: Annotated[str, "Why the rollout was aborted, or the result of the canary phase"]


class RevisionNode(TypedDict):
    """The revision that a live node runs."""

    node: int
    revision: int
    error: Annotated[str, "Why the node cannot apply the active revision"]


class Revisions(TypedDict):
    """The history and rollout state of the cluster configuration."""

    stable: Annotated[int, "The active revision; 0 if there is none yet"]
    next: Annotated[int, "The revision being rolled out; 0 if there is none"]
    step: Annotated[
        Literal["", "check", "canary"], "Phase of the rollout; empty if none is in progress"
    ]
    canary_node: int
    canary_elapsed_s: int
    revisions: Annotated[list[RevisionRow], "Newest first"]
    nodes: list[RevisionNode]
    unmanaged_nodes: Annotated[
        list[int],
        "Live nodes that have not reported their revision yet",
    ]
    down_nodes: Annotated[list[int], "Members that are down. They catch up when they return"]
    replay: Annotated[list[str], "How the newest revision affects the recent requests of all nodes"]


class SiteTable(TypedDict):
    """One site as it is written in the active revision."""

    revision: Annotated[int, "The `base` for an edit"]
    site: Annotated[dict[str, Any], "The `[[site]]` table, without defaults and recipe rules"]


class RecipeRow(TypedDict):
    """A value of a site's `recipe` key."""

    name: str
    description: str
    purges: Annotated[bool, "Whether origins not on loopback may purge the site without a token"]
    starter: Annotated[dict[str, Any], "Sample tables that the site must have itself"]
    text: Annotated[str, "The recipe's TOML file"]
    site: Annotated[dict[str, Any], "The `[[site]]` table of that file"]


class Recipes(TypedDict):
    """The recipes of this version."""

    recipes: list[RecipeRow]


class SiteSchema(TypedDict):
    """What a site can contain on this node."""

    site: Annotated[dict[str, Any], "JSON Schema of the structure of a `[[site]]` table"]
    directories: Annotated[list[str], "The value of `node.directories`"]
    has_prediction: Annotated[bool, "The value of `prediction.enabled`"]


class RevisionStatus(TypedDict):
    """The revision of the cluster configuration that this node runs."""

    revision: Annotated[int, "0 if the node has not applied a revision yet"]
    is_canary: Annotated[bool, "Whether the node is running a new revision as the canary"]
    error: Annotated[str | None, "Why the node cannot apply the active revision"]
    file_error: Annotated[str | None, "Why the node's changed file has not become a revision"]


class RolloutFields(TypedDict):
    """The fields that rollouts add to the status of a node."""

    revision: NotRequired[Annotated[RevisionStatus | None, "Null without a control plane"]]
