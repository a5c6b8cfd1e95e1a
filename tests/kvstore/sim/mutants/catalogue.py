"""All mutants, at least one for each applicable entry in a list of 82 real-world failures.

A mutant's `line` is the number of its entry in that list, or 0 for a rule specific to this KV
store.
"""

from __future__ import annotations

from tests.kvstore.sim.mutants.elections import ELECTIONS
from tests.kvstore.sim.mutants.files import FILES
from tests.kvstore.sim.mutants.members import MEMBERS
from tests.kvstore.sim.mutants.mutant import Edit, Mutant
from tests.kvstore.sim.mutants.semantics import SEMANTICS
from tests.kvstore.sim.mutants.storage import STORAGE

__all__ = ["MUTANTS", "Edit", "Mutant"]

MUTANTS: tuple[Mutant, ...] = (*ELECTIONS, *MEMBERS, *STORAGE, *FILES, *SEMANTICS)
