"""Reinforcement learning of a node's per-object decisions.

`ppo` is the complete algorithm, with a critic, for a training process.

Two decisions are one-step problems, which the node learns online: whether to refresh an object
(`neuro.features.learning.actions.request_history`), and whether to serve an expired one (the
duration policy, `neuro.features.learning.stale.change_history`). `learner` learns them, `agent`
saves them, and `reference` states the update in torch.
"""
