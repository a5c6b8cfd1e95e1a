"""Mutation tests: deliberate bugs (mutants) that the simulator must catch.

    python -m tests.kvstore.sim.mutants                 # the whole table
    python -m tests.kvstore.sim.mutants 5 --seeds 500   # the mutants of one scenario line

A mutant replaces a piece of source text at import time, in its own process, so the product needs no
test flags. `catalogue` lists the mutants, `runner` applies them and `table` records a seed for
each.
"""
