"""Python's part in serving expired responses without a wait.

The engine decides about each request by itself (zig/src/fetch/learning/expiry.zig). Its *staleness
budget* limits the share of *outdated* responses, those that were served after their TTL although
their content had changed.

`budgets` adds the tokens for cache hits to those budgets, and reports their state.
`duration_policy` corrects the engine's estimate of each copy's risk with PPO, from the inputs that
`change_history` computes.
"""
