"""HTTP caching decisions without I/O, built on the RFC rules in `neuro.http`.

The functions take a request, a cached response and the time, and return a plan that `neuro.proxy`
executes. `key` builds cache keys, `site_cache_settings` holds a site's settings, `entry_meta` is
the stored metadata, and `purge_rule` and `recent_purges` match purges. `slices` handles large
objects.

A request goes through these steps:

1. Build a `CacheRequest`, look up its key, and parse the object with `StoredResponse.from_object`.
   If it is a Vary marker, also look up `variant_keys_for(request, marker)`. If no variant exists,
   continue with the marker.

2. `plan_request` returns `Serve` (possibly with a background revalidation), `Revalidate`, `Fetch`,
   `PassThrough` or `Reject`.

3. If the plan allows request collapsing, call `CollapseTable.join`. The leader fetches, and the
   other requests wait for a `Wake` and then plan again from the cache.

4. `plan_response` turns the origin's response into a `StorePlan` (store it), `StreamOnly` (do not
   store it), `Freshen` (update the cached response) or `Serve` (serve stale instead of an error).
   Delete the keys in the plan's `delete`. Then call `CollapseTable.share` if the response can be
   shared, and `CollapseTable.release` otherwise.

5. If the origin does not respond, call `on_origin_failure`.

6. Build the client's response with `build_reply`, or with `build_first_reply` for the leader.
"""

from neuro.cache.cached_reply_builder import build_first_reply, build_reply
from neuro.cache.entry_meta import EntryMalformed, EntryMeta
from neuro.cache.http_messages import (
    AUTHORIZED_OK,
    BODILESS,
    NEEDS_PYTHON,
    VARIANTS,
    CacheRequest,
    ObjectView,
    OriginResponse,
    StoredResponse,
)
from neuro.cache.key import object_key, site_key, target_uri_keys, variant_key
from neuro.cache.outcome import WORDS
from neuro.cache.request_decision import on_origin_failure, plan_request, variant_keys_for
from neuro.cache.request_outcome_types import (
    Fetch,
    Freshen,
    MarkerPlan,
    Outcome,
    PassThrough,
    Plan,
    Refetch,
    Reject,
    Reply,
    ResponsePlan,
    Revalidate,
    Serve,
    SlicePlan,
    StorePlan,
    StreamOnly,
    Write,
)
from neuro.cache.response_store_decision import plan_response
from neuro.cache.site_cache_settings import SharedCachePolicy

__all__ = [
    "AUTHORIZED_OK",
    "BODILESS",
    "NEEDS_PYTHON",
    "VARIANTS",
    "WORDS",
    "CacheRequest",
    "EntryMalformed",
    "EntryMeta",
    "Fetch",
    "Freshen",
    "MarkerPlan",
    "ObjectView",
    "OriginResponse",
    "Outcome",
    "PassThrough",
    "Plan",
    "Refetch",
    "Reject",
    "Reply",
    "ResponsePlan",
    "Revalidate",
    "Serve",
    "SharedCachePolicy",
    "SlicePlan",
    "StorePlan",
    "StoredResponse",
    "StreamOnly",
    "Write",
    "build_first_reply",
    "build_reply",
    "object_key",
    "on_origin_failure",
    "plan_request",
    "plan_response",
    "site_key",
    "target_uri_keys",
    "variant_key",
    "variant_keys_for",
]
