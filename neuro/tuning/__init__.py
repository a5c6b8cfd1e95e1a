"""Run-time tuning of eviction, prefetching and stale serving.

`service` feeds a node's counters to the controller in `core` and applies the resulting knob values.
`online_learning` runs PPO updates of the learned policy.
"""
