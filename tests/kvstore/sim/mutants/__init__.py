"""Mutation tests: deliberate bugs (mutants) that the simulator must catch.

    python -m tests.kvstore.sim.mutants                     # the whole table
    python -m tests.kvstore.sim.mutants vote --seeds 500    # those with "vote" in their names

A mutant replaces a piece of source text at import time, in its own process, so the product needs no
test flags. `catalogue` lists the mutants, `runner` applies them and `table` records a seed for
each.
"""
