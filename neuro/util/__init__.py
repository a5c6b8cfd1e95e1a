"""Small building blocks without knowledge of caching.

They cover clocks, units, tasks, rate limits, listeners, file descriptors and the locations and
replacement of files.
"""
