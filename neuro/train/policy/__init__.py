"""Simulator-based training of the learned policy; `python -m neuro.train.policy` runs it.

`synthetic_sites` generates traffic, and `prediction_annotated_trace` adds predictions to it.
`scenario_sampler` varies costs, budgets, TTLs, content changes and origin load.
`scenario_simulation` computes each window's cost on `simulated_cache` and `simulated_origin`.
`rl_environment` and `gymnasium_environment` expose this to `neuro.train.ppo`, with the gain over
the baseline policy as the reward. `job` and `fine_tune` implement `neurocache ctl policy train`.

Results are in docs/development/internals/learned-policy.md.
"""
