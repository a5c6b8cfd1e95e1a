"""Reinforcement learning of a node's per-object decisions, with three PPO policies.

The *eviction* policy observes an object's requests, size and remaining TTL. It chooses how long the
object may stay in a full cache. Its reward is 1 for a hit, minus a *rent* for the space that the
object occupies, minus a small cost per decision. `ppo` is the complete algorithm, with a critic,
and `neuro.features.learning.eviction.training` runs it in a training process.

The *refresh* policy observes an object's past requests
(`neuro.features.learning.actions.request_history`), and chooses whether to revalidate it before it
expires. The *duration* policy observes past changes
(`neuro.features.learning.stale.change_history`), and chooses whether to serve an expired object.
For both, the reward is the avoided wait if the action succeeds, and 0 without an action. It is
negative if the action fails: if the refreshed object is not requested, or the stale one had
changed. These are one-step problems, which the node learns online: `learner` learns them, and
`agent` saves them.

docs/development/internals/online-policies.md states each observation, action and reward in full.
tests/features/learning/train/ppo_reference.py has the online update in torch.
"""
