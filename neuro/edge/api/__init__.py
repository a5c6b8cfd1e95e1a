"""What the routes of the admin API share, so that each feature can declare its own.

`routing` declares, authorizes and validates an endpoint, and `parameters` has the arguments that
several endpoints take. `neuro.server.admin` collects the routes and serves them.
"""
