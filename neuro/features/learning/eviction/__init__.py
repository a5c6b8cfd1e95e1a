"""Training and monitoring of the *actor*, the network that decides what the cache stores and
evicts.

The actor runs in the engine (zig/src/eviction/policy.zig), and so does the cache simulator in which
it is trained with PPO. zig/src/eviction/recent_share.zig has the recovery after a change of
traffic. This package has the parts that do not run per request:

- `pretraining` produces the weights that ship, from `generated_traffic`.
- `service` gives the engine its goal and weights. Once the cache is full, it replays a sample of
  the node's requests to compare the actor with its baseline, the GDSF eviction formula.
  `neuro.features.learning.train.eviction_job` fine-tunes the actor on that sample.
- `training` connects the simulator to `neuro.features.learning.ppo.ppo`, and `traces` has their
  data types.

See docs/development/internals/eviction.md.
"""
