"""The caching advice of a cluster, from the evidence of all its members."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from pydantic import TypeAdapter, ValidationError

from neuro.features.advice import findings
from neuro.features.advice.evidence import Evidence, merge_evidence
from neuro.features.advice.feature import ADVICE_PATH
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from neuro.edge.peers.member_queries import MemberQueries, Replies
    from neuro.features.advice.status import AdviceList

TIMEOUT_S: Final = scale_deadline(2)
"""Shorter than the timeout of `doctor`."""
_FINDINGS_SHOWN: Final = 20
_REPLY: Final = TypeAdapter(dict[str, Evidence])


async def summarize_advice(members: MemberQueries, site: str) -> AdviceList:
    """Derive the caching advice for a site, or for all sites if `site` is empty."""
    replies = await members.query(ADVICE_PATH, {"site": site}, TIMEOUT_S)
    return await asyncio.to_thread(derive_advice, replies)


def derive_advice(replies: Replies) -> AdviceList:
    """Evaluate the members' replies. One that cannot be read is reported as a gap."""
    report: AdviceList = {"advice": [], "warnings": [], "gaps": []}
    sites = defaultdict[str, list[Evidence]](list)
    for node, (reply, error) in replies.items():
        if error:
            report["gaps"].append({"node": node, "error": error})
        try:
            for title, evidence in _REPLY.validate_python(reply).items():
                sites[title].append(evidence)
        except ValidationError:
            report["gaps"].append({"node": node, "error": "its reply has an unknown format"})
    for title, parts in sites.items():
        evidence = merge_evidence(parts)
        if report["gaps"]:
            evidence.veto = "the samples of a node are missing, and they may contradict it"
        report["advice"] += findings.advise(title, evidence)
        for name in evidence.removed_cookies:
            report["warnings"].append(findings.describe_removed_cookie(title, name))
    report["advice"] = sorted(report["advice"], key=findings.rank_advice)[:_FINDINGS_SHOWN]
    return report
