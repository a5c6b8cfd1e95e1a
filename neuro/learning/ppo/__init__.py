"""Reinforcement learning of a node's per-object decisions.

`ppo` is the complete algorithm, with a critic, for a training process.

The duration policy decides whether to serve an expired object. That is a one-step problem, which
the node learns online: `learner` learns it, `agent` saves it, and `reference` states it in torch.
"""
