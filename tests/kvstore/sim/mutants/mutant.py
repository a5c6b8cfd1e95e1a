"""The `Mutant` type and its constructors. `catalogue` lists the mutants."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Edit:
    """One replacement; `old` occurs exactly once in the module."""

    module: str
    old: str
    new: str


@dataclass(frozen=True)
class Mutant:
    """A deliberate bug, as a list of source edits."""

    name: str
    edits: tuple[Edit, ...]


def plant_core(name: str, module: str, old: str, new: str) -> Mutant:
    """A bug in one module of the core."""
    return Mutant(name, (Edit(f"neuro.raft.{module}", old, new),))


def plant_store(name: str, module: str, old: str, new: str) -> Mutant:
    """A bug in the storage or the state machine that serve."""
    return Mutant(name, (Edit(f"neuro.kvstore.{module}", old, new),))


def plant_shell(name: str, module: str, old: str, new: str) -> Mutant:
    """A bug in the simulated shell, client side or state machine."""
    return Mutant(name, (Edit(f"tests.kvstore.sim.{module}", old, new),))
