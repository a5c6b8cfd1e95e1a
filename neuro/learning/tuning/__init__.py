"""Run-time tuning of prefetching.

`service` feeds a node's counters to the controller in `core` and applies the resulting knob values.
"""
