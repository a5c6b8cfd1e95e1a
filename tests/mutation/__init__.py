"""Mutation tests: finds the conditions in a package that no test in one process depends on.

A mutant forces one condition to be true or false, or moves the boundary of one comparison. It
survives if all tests still pass. Run `python -m tests.mutation --help` for the options.

`probes` wraps each condition in a call when its module is imported. `runner` first runs the tests
once, and records which mutants would have changed a value in each. It then forks a process for each
mutant, which runs only those tests. cosmic-ray starts pytest for each mutant, and mutmut selects
tests by function and skips decorated ones, so neither is used.
"""
