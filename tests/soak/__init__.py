"""A real cluster under random faults, for minutes or hours: `make soak`.

Real processes, real disks, real sockets. What happens is chosen from a seed, but the order of
events is the machine's: the seed repeats the faults, not the run (`tests/sim` replays).

Owns nothing itself: `networks` lays cables and cuts them, `cluster` runs members, `faults` breaks
things and mends them, `rounds` works on keys and judges what clients saw.

Beside it, for the cache: `cache` replays logs against a node whose origin errs, stalls, truncates
and lies (`make soak-cache`), with `cache_origin`, `cache_node`, `cache_visitor` and `cache_record`.
`parts` asks for files in parts, in every order, behind servers that disagree (`make soak-parts`),
with `parts_files`. `disk` keeps a cache of ten times its memory busy and kills it (`make soak-disk`),
with `disk_site` and `disk_visitor`. `crowd` is a flood of unique URLs, a stampede for one cold page, and slow clients and origins.
"""
