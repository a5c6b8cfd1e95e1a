"""Decision logic of run-time tuning.

`controller` sets the `knobs` once per traffic window, from the `presets` and the
`origin_slowdown_cost`. `prefetch_reward` measures the benefit of prefetching, and
`prefetch_guardrail` suspends prefetching while it does harm.
"""
