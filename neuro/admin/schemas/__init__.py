"""What the documents of the JSON API look like, for people, programs and the dashboard.

Owns their forms and what members mean. Never makes one: whoever knows the facts does. Ids of nodes
in paths of the store are numbers, times in texts RFC 3339, durations seconds.
"""
