"""Training, in processes of its own: the only place that imports torch.

Owns what learns from much data at once: a small GPT-2 for the order of requests (`gpt`), and PPO
for decisions (`ppo`); and PPO's small steps while a node runs (`online`). Never runs inside a node:
what comes out are files (neuro.prefetch.predictors.model_store).
"""
