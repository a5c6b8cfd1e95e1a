"""Sends all origin requests for which no client waits: checks for changes, prefetches and cache
warming. It queues them, limits their rate and their total origin time, and pauses them if the
origin fails.
"""
