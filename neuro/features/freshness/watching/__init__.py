"""Runs the background checks for changed pages on the nodes of a region. One node, the site's
*watcher*, schedules them. All nodes report their requests to it, and fetch the pages that it
assigns to them.
"""
