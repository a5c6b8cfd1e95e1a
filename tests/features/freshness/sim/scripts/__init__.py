"""Scripts that each hold the background checks to one rule of their documentation.

Random runs assert the promise, but they cannot show that each rule works: several rules usually
find the same change, so one of them can break unnoticed. A script builds a situation in which only
its own rule applies, and asserts the documented times and numbers of requests. It runs in the same
world as the random runs, and its seed chooses the response times, the owners of the pages, and the
time between a probe and the first step.

The source of the rules is docs/development/internals/background-checks.md.
"""

from tests.features.freshness.sim.scripts import (
    cluster,
    cutoffs,
    noise,
    origin_load,
    pages,
    probes,
    site_wide,
    sitemaps,
    sweeps,
)
from tests.features.freshness.sim.scripts.run import SCRIPTS

__all__ = [
    "SCRIPTS",
    "cluster",
    "cutoffs",
    "noise",
    "origin_load",
    "pages",
    "probes",
    "site_wide",
    "sitemaps",
    "sweeps",
]
