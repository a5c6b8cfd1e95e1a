"""All mutants. Most repeat a bug of another Raft implementation, and some a former bug of ours."""

from __future__ import annotations

from tests.kvstore.sim.mutants.elections import ELECTIONS
from tests.kvstore.sim.mutants.files import FILES
from tests.kvstore.sim.mutants.members import MEMBERS
from tests.kvstore.sim.mutants.mutant import Edit, Mutant
from tests.kvstore.sim.mutants.semantics import SEMANTICS
from tests.kvstore.sim.mutants.storage import STORAGE

__all__ = ["MUTANTS", "Edit", "Mutant"]

MUTANTS: tuple[Mutant, ...] = (*ELECTIONS, *MEMBERS, *STORAGE, *FILES, *SEMANTICS)
