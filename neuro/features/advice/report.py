"""The caching advice of a cluster, from the evidence of all its members."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from neuro.features.advice import findings
from neuro.features.advice.evidence import Evidence, merge_evidence

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.features.advice.status import AdviceList
    from neuro.telemetry.schemas.request_history import HistoryGap

_FINDINGS_SHOWN: Final = 20


def derive_advice(replies: Iterable[Mapping[str, Evidence]], gaps: list[HistoryGap]) -> AdviceList:
    """Evaluate the members' evidence for each site. `gaps` are the members without a reply."""
    report: AdviceList = {"advice": [], "bypasses": [], "warnings": [], "gaps": gaps}
    sites = defaultdict[str, list[Evidence]](list)
    for reply in replies:
        for title, evidence in reply.items():
            sites[title].append(evidence)
    for title, parts in sites.items():
        evidence = merge_evidence(parts)
        if report["gaps"]:
            evidence.veto = "the samples of a node are missing, and they may contradict it"
        report["advice"] += findings.advise(title, evidence)
        if text := findings.describe_bypasses(evidence):
            report["bypasses"].append({"site": title, "text": text})
        for name in evidence.removed_cookies:
            report["warnings"].append(findings.describe_removed_cookie(title, name))
    report["advice"] = sorted(report["advice"], key=findings.rank_advice)[:_FINDINGS_SHOWN]
    return report
