"""Decision logic of run-time tuning.

`controller` sets the `knobs` once per traffic window, from the `goal_and_cost_presets`,
`origin_slowdown_cost` and a `ppo_network_inference`. `prefetch_reward` measures the benefit of
prefetching, `policy_switchback_experiment` compares policies on live traffic, `ppo_exploration`
collects training data, and `prefetch_guardrail` suspends prefetching while it does harm.
"""
