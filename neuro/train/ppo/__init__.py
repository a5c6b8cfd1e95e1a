"""Proximal policy optimisation: a policy learns by trying, a small step at a time.

    policy = train(environments, settings=PpoSettings(), ...)  # trainer.py: the paper's algorithm 1
    policy.choose(observation)                                 # actor_critic.py: what it would do now
    learn_on(policy, environments, ...)                        # fine_tune.py: in small steps

Source: Schulman et al., "Proximal Policy Optimization Algorithms", 2017 (arXiv 1707.06347), and for
the advantages "High-Dimensional Continuous Control Using Generalized Advantage Estimation", 2015
(arXiv 1506.02438). docs/development/internals/ppo.md maps each equation to its line here.
"""
