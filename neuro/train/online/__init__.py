"""PPO that learns on while a node runs, from what the node has measured (neuro.tuning.core.exploration).

    update.py   one update, in plain Python: the small file has neither torch nor numpy
    job.py      the process that makes it; neuro.tuning.online_learning starts one for each

docs/development/internals/learned-policy.md says what it has learned.
"""
