"""Advisers of the rule: `python -m neuro.train.policy` makes the shipped one.

    synthetic_sites.py, annotated_trace.py   made-up visitors; requests with what would be foreseen
    scenario_sampler.py             scenarios: prices, budgets, lifetimes, changes, a slow origin
    simulated_origin.py, simulated_cache.py    such an origin; a cache around the product's own rules
    scenario.py            what a window costs, with a node's policy in charge
    episodes.py            windows as steps; the reward is the difference to the rule
    environment.py         the same for gymnasium
    neuro.train.ppo        what learns in it
    job.py, fine_tune.py      learning on from a site's own log: `neurocache ctl policy train`

docs/development/internals/learned-policy.md says what it has learned.
"""
