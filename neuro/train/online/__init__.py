"""Online PPO updates from a running node's measurements (`neuro.tuning.core.ppo_exploration`).

`ppo_update` performs one update in pure Python, because the small binary has neither torch nor
numpy. `job` is the process that `neuro.tuning.online_learning` starts for each update. Results are
in docs/development/internals/learned-policy.md.
"""
