"""Site configurations for known applications, written by `neurocache config init --for NAME`.

docs/recipes shows exactly this text, and tests/applications runs it in front of the real
applications, or stand-ins where the page says so.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Recipe:
    """The settings that follow `[[site]]`, and whether the application sends PURGE requests."""

    rules: str
    purges: bool = False


_PREDICTIVE_DELIVERY: Final = """\
# Let browsers prefetch the likely next pages from the cache, and send them deltas and Early Hints.
predictive_delivery = true
"""
_SIGNED_IN: Final = """\
# Requests with a session cookie bypass the cache.
[[site.bypass]]
signed_in = true
"""
_STALENESS_BUDGET: Final = """\
# Staleness budget: serve an expired response at once if it has probably not changed, and revalidate
# it in the background. At most 1 in 1,000 responses is then outdated. Purges still apply at once.
[[site.stale]]
outdated_max = "1/1000"
"""
COMPRESSION: Final = """\
[site.compression]
encodings = ["zstd", "br", "gzip"]
"""

_WORDPRESS: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.key]
ignore_tracking_parameters = true
# These cookies remain after logout, so they do not indicate a session.
ignored_cookies = ["wp_lang", "wp-settings-*"]

{_SIGNED_IN}\
unless.path = ["/wp-includes/*", "/wp-content/themes/*", "/wp-admin/*.css", "/wp-admin/*.js"]

[[site.bypass]]
path = ["*/wp-admin/", "*/wp-admin/*.php*", "*/wp-*.php*", "*/xmlrpc.php*"]

[[site.ttl]]
path = ["/wp-includes/*", "/wp-content/*", "/wp-admin/*"]
status = [200]
ttl = "1d"

[[site.ttl]]
ttl = "10m"
stale_if_error = "1d"

{_STALENESS_BUDGET}
{COMPRESSION}"""

_MEDIAWIKI: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.key]
ignore_tracking_parameters = true
# MediaWiki sends `Vary: Cookie`, which would store one copy per user. Vary on this cookie only.
# This is safe only together with the `signed_in` rule below, which keeps sessions out of the cache.
cookies = ["forceHTTPS"]
# These cookies remain after logout or are read only by scripts, so they do not indicate a session.
ignored_cookies = ["*UserName", "*mwuser-sessionId", "*mwclientpreferences", "VEE"]

{_SIGNED_IN}\
unless.path = ["/load.php", "/resources/*", "/skins/*", "/extensions/*"]

# MediaWiki sets the TTL of pages and of load.php itself.
[[site.ttl]]
path = ["/resources/*", "/skins/*", "/extensions/*", "/images/*"]
status = [200]
ttl = "1d"

{_STALENESS_BUDGET}
{COMPRESSION}"""

_MASTODON: Final = f"""\
# The streaming server, for WebSocket and server-sent events.
[[site.route]]
path = ["/api/v1/streaming", "/api/v1/streaming/*"]
origins = ["http://127.0.0.1:4000"]
cache = false

[[site.body_limit]]
bytes_max = "100MiB"

[[site.request_headers]]
set = {{ X-Real-IP = "$remote_addr" }}

{_SIGNED_IN}\
unless.path = ["/assets/*", "/emoji/*", "/packs/*", "/sounds/*", "/system/*", "/sw.js"]

# These files are public. Without the cookie, requests of logged-in users also fill the cache.
[[site.request_headers]]
path = ["/assets/*", "/emoji/*", "/packs/*", "/sounds/*", "/system/*", "/sw.js"]
remove = ["Cookie"]

# Other servers authenticate with this header, and may be shown posts that are not public.
[[site.bypass]]
headers = ["Signature"]

[[site.response_headers]]
path = ["/assets/*", "/avatars/*", "/emoji/*", "/headers/*", "/packs/*", "/sounds/*"]
set = {{ Cache-Control = "public, max-age=2419200, must-revalidate" }}

[[site.response_headers]]
path = ["/sw.js"]
set = {{ Cache-Control = "public, max-age=604800, must-revalidate" }}

# Users upload these files, so a browser must never run them.
[[site.response_headers]]
path = ["/system/*"]
set.Cache-Control = "public, max-age=2419200, immutable"
set.Content-Security-Policy = "default-src 'none'; form-action 'none'"
set.X-Content-Type-Options = "nosniff"

# Mastodon sets the TTL of most responses itself. These rules apply to the others.
[[site.ttl]]
status = [200]
ttl = "7d"
stale_while_revalidate = "1m"
stale_if_error = "1d"

[[site.ttl]]
status = [410]
ttl = "1d"

{COMPRESSION}"""

_DJANGO: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.key]
ignore_tracking_parameters = true
# Django sends `Vary: Cookie`, which would store one copy per user. Vary on this cookie only.
# This is safe only together with the `signed_in` rule below, which keeps sessions out of the cache.
cookies = ["django_language"]
# A page that contains the CSRF token also sets this cookie, so it is never stored.
ignored_cookies = ["csrftoken"]

{_SIGNED_IN}\
unless.path = ["/static/*"]

[[site.bypass]]
path = ["/admin/*"]

# Under WSGI, Django reads a body without Content-Length as empty, so those are always buffered.
# One that exceeds `edge.spill_body_bytes_max` (256 MiB) gets a 413.
[[site.request_buffering]]
headers = ["Content-Length"]
mode = "auto"

[[site.request_buffering]]
mode = "always"

[[site.ttl]]
path = ["/static/*"]
status = [200]
ttl = "1h"

[[site.ttl]]
ttl = "5m"
stale_if_error = "1d"

{_STALENESS_BUDGET}
{COMPRESSION}"""

_NEXTJS: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.key]
ignore_tracking_parameters = true

{_SIGNED_IN}\
unless.path = ["/_next/static/*"]

# These file names contain a content hash.
[[site.ttl]]
path = ["/_next/static/*"]
status = [200]
ttl = "365d"

# Next.js marks pages as cacheable for a year. Cap the TTL in case a purge is missed.
[[site.ttl]]
ttl = "10m"
mode = "cap"
stale_if_error = "1d"

{_STALENESS_BUDGET}
{COMPRESSION}"""

_PHP: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.key]
ignore_tracking_parameters = true

{_SIGNED_IN}\
unless.path = ["/assets/*"]

[[site.ttl]]
ttl = "5m"
stale_if_error = "1d"

{_STALENESS_BUDGET}
{COMPRESSION}"""

_WEBDAV: Final = """\
# Responses to requests with credentials or a session cookie are never stored.
[[site.bypass]]
headers = ["Authorization"]

[[site.bypass]]
signed_in = true

# Files can change at any time. Always revalidate; the origin sends only files that changed.
[[site.ttl]]
ttl = "0s"
mode = "override"
"""

_MIRROR: Final = """\
# Share one cached copy between HTTP and HTTPS.
[site.key]
scheme = false

[site.cache]
stale_when_disconnected = "7d"

# These files are immutable.
[[site.ttl]]
path = ["*/pool/*", "*/by-hash/*", "/packages/*"]
status = [200]
ttl = "30d"
mode = "override"

# Indexes must be consistent with each other. Always revalidate; only changed files are sent.
[[site.ttl]]
status = [200]
ttl = "0s"
mode = "override"

# Store 404s to serve them while the origin is down: apt probes missing files and aborts on a 502.
[[site.ttl]]
status = [404]
ttl = "1s"
"""

_REGISTRY: Final = """\
[site.key]
# skopeo, Podman, Buildah and CRI-O send this header with every request.
ignored_headers = ["Docker-Distribution-Api-Version"]

# Only blobs are cached. Tags move, and a manifest depends on Accept without a Vary header.
[[site.bypass]]
unless.path = ["/v2/*/blobs/sha256:*", "/v2/*/blobs/sha512:*"]

# A push skips each layer that HEAD finds, so the registry itself must respond.
[[site.bypass]]
methods = ["HEAD"]

# Only the registry can decide which user may read a blob.
[[site.bypass]]
headers = ["Authorization"]
"""

_VIDEO: Final = """\
[site.key]
ignore_tracking_parameters = true

# All viewers share these files, signed in or not, so the origin must not vary them by cookie.
[[site.request_headers]]
path = ["*.m3u8", "*.mpd", "*.ts", "*.m4s", "*.mp4", "*.webm", "*.aac", "*.vtt"]
methods = ["GET"]
remove = ["Cookie"]

# A live playlist grows with each segment.
[[site.ttl]]
path = ["*.m3u8", "*.mpd"]
ttl = "1s"
mode = "override"

# Exclude 404s: a player may request a segment just before it exists.
[[site.ttl]]
path = ["*.ts", "*.m4s", "*.mp4", "*.webm", "*.aac", "*.vtt"]
status = [200]
ttl = "7d"
# Apache on Debian serves `.ts` with the content type of a Qt translation file.
check_content_type = false
"""

_BUCKET: Final = f"""\
{_PREDICTIVE_DELIVERY}
[site.bucket]
name = "my-site"
region = "us-east-1"
credentials_file = "s3.credentials"
# Serve only the objects below this prefix.
# prefix = "www/"
# For a single-page application, serve this object in place of missing pages.
# fallback = "index.html"

[site.key]
ignore_tracking_parameters = true

# For objects that were uploaded without Cache-Control.
[[site.ttl]]
status = [200]
ttl = "1h"
stale_if_error = "1d"
# Many upload tools set no Content-Type.
check_content_type = false

# A missing page costs up to two requests to the bucket.
[[site.ttl]]
status = [404]
ttl = "10s"
check_content_type = false

{_STALENESS_BUDGET}
{COMPRESSION}"""

RECIPES: Final = {
    "wordpress": Recipe(_WORDPRESS, purges=True),
    "mediawiki": Recipe(_MEDIAWIKI, purges=True),
    "mastodon": Recipe(_MASTODON),
    "django": Recipe(_DJANGO, purges=True),
    "nextjs": Recipe(_NEXTJS, purges=True),
    "php": Recipe(_PHP, purges=True),
    "webdav": Recipe(_WEBDAV),
    "mirror": Recipe(_MIRROR),
    "registry": Recipe(_REGISTRY),
    "video": Recipe(_VIDEO),
    "bucket": Recipe(_BUCKET),
}
