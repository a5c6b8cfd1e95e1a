"""What the routes of the admin API share, so that each feature can declare its own.

1. `routing` declares an endpoint, and receives its requests.
2. `authorization` checks the token, or the dashboard's session in `session_store`.
3. `routing` validates the arguments. `parameters` has those that several endpoints take.
4. The endpoint returns one of the `responses`.

`neuro.server.admin` collects the routes and serves them.
"""
