"""Types of status data and admin API responses, shared by their producers, the API and the CLI.

A feature keeps its own types in its `status` module, which follows the same conventions.

The OpenAPI document, the API reference and the dashboard's TypeScript types are generated from
these classes, so their names and docstrings are visible to users. A string in `Annotated` describes
a field. Run `make generate` after a change. The CLI imports these modules only for type
checking.

Unless a field says otherwise, durations are in seconds and timestamp strings are in RFC 3339
format. Node IDs in the KV store's schemas are integers.
"""

from typing import Final

SCHEMA_VERSION: Final = 2
