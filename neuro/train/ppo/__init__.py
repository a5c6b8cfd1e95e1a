"""Proximal Policy Optimization (PPO) for the learned tuning policy.

`trainer` implements algorithm 1 of the paper, `actor_critic` defines the networks,
`rollout_collection` collects experience, and `fine_tune` continues training from existing weights.
docs/development/internals/ppo.md maps each equation to the code.

Source: Schulman et al., "Proximal Policy Optimization Algorithms", 2017 (arXiv 1707.06347), and
"High-Dimensional Continuous Control Using Generalized Advantage Estimation", 2015 (arXiv
1506.02438).
"""
