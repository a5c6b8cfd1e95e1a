"""The PPO agent, which learns a node's per-object decisions from their outcomes.

Each decision has two actions, to act or not, and is a one-step episode. Its outcome reveals the
reward of both actions, so the agent never explores on clients. `learner` learns one decision and
compares itself with that decision's baseline policy. `agent` holds a node's learners and saves
them. The packages that make the decisions supply the features and the outcomes.

`neuro.learning.ppo.reference` states the algorithm in torch.
"""
