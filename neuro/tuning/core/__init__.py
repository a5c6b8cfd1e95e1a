"""Decision logic of run-time tuning.

`controller` sets the `knobs` once per traffic window, from the `presets`, `origin_slowdown` and a
`learned_policy`. `prefetch_reward` measures the benefit of prefetching, `switchback` compares
policies on live traffic, `exploration` collects training data, and `prefetch_guardrail` suspends
prefetching while it does harm.
"""
