"""The lines that `neurocache config init --for NAME` writes: a site for a known application.

Owns them: docs/recipes shows these very lines, and tests/applications runs them in front of the
real thing. Never: reading or writing a file.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Recipe:
    """The tables below a `[[site]]`, and whether the application sends PURGE by itself."""

    rules: str
    purges: bool = False


_SIGNED_IN: Final = """\
# Whoever has a cookie that may mean a login is answered by the application.
[[site.bypass]]
signed_in = true
"""
_COMPRESSION: Final = """\
[site.compression]
encodings = ["zstd", "br", "gzip"]
"""

_WORDPRESS: Final = f"""\
[site.key]
ignore_tracking_parameters = true
# They stay after a logout.
ignored_cookies = ["wp_lang", "wp-settings-*"]

{_SIGNED_IN}\
except_path = ["/wp-includes/*", "/wp-content/themes/*", "/wp-admin/*.css", "/wp-admin/*.js"]

[[site.bypass]]
path = ["*/wp-admin/", "*/wp-admin/*.php*", "*/wp-*.php*", "*/xmlrpc.php*"]

[[site.ttl]]
path = ["/wp-includes/*", "/wp-content/*", "/wp-admin/*"]
status = [200]
ttl = "1d"

[[site.ttl]]
ttl = "10m"
stale_if_error = "1d"

{_COMPRESSION}"""

_DJANGO: Final = f"""\
[site.key]
ignore_tracking_parameters = true
# Django says `Vary: Cookie`, which would give each visitor a copy of his own: only this one counts.
# Never without `signed_in` below, which then keeps sessions apart.
cookies = ["django_language"]
# A page that holds the token sets this cookie anew, and so is never stored.
ignored_cookies = ["csrftoken"]

{_SIGNED_IN}\
except_path = ["/static/*"]

[[site.bypass]]
path = ["/admin/*"]

[[site.ttl]]
path = ["/static/*"]
status = [200]
ttl = "1h"

[[site.ttl]]
ttl = "5m"
stale_if_error = "1d"

{_COMPRESSION}"""

_NEXTJS: Final = f"""\
[site.key]
ignore_tracking_parameters = true

{_SIGNED_IN}\
except_path = ["/_next/static/*"]

# Their names change with their content.
[[site.ttl]]
path = ["/_next/static/*"]
status = [200]
ttl = "365d"

# Next.js gives its pages a year; a purge that was forgotten shall not cost that.
[[site.ttl]]
ttl = "10m"
mode = "cap"
stale_if_error = "1d"
"""

_PHP: Final = f"""\
[site.key]
ignore_tracking_parameters = true

{_SIGNED_IN}\
except_path = ["/assets/*"]

[[site.ttl]]
ttl = "5m"
stale_if_error = "1d"

{_COMPRESSION}"""

_WEBDAV: Final = """\
# What took a password or a cookie is never stored.
[[site.bypass]]
headers = ["Authorization"]

[[site.bypass]]
signed_in = true

# Files change at any time: the server is asked each time, and sends only what is new.
[[site.ttl]]
ttl = "0s"
mode = "override"
"""

_MIRROR: Final = """\
# One copy for http and https.
[site.key]
scheme = false

[site.cache]
stale_when_disconnected = "7d"

# What never changes under its name.
[[site.ttl]]
path = ["*/pool/*", "*/by-hash/*", "/packages/*"]
status = [200]
ttl = "30d"
mode = "override"

# Indexes must fit each other: the mirror is asked each time, and sends only what is new.
[[site.ttl]]
status = [200]
ttl = "0s"
mode = "override"

# Kept for when the mirror is down: apt tries names that are not there, and gives up at a 502.
[[site.ttl]]
status = [404]
ttl = "1s"
"""

_VIDEO: Final = """\
[site.key]
ignore_tracking_parameters = true

# All viewers share these, signed in or not: so the server shall not choose by a cookie.
[[site.request_headers]]
path = ["*.m3u8", "*.mpd", "*.ts", "*.m4s", "*.mp4", "*.webm", "*.aac", "*.vtt"]
remove = ["Cookie"]

# A live playlist grows with each segment.
[[site.ttl]]
path = ["*.m3u8", "*.mpd"]
ttl = "1s"
mode = "override"

# Not 404: a player may ask for a segment just before it is there.
[[site.ttl]]
path = ["*.ts", "*.m4s", "*.mp4", "*.webm", "*.aac", "*.vtt"]
status = [200]
ttl = "7d"
# Debian's Apache takes `.ts` for a translation.
check_content_type = false
"""

RECIPES: Final = {
    "wordpress": Recipe(_WORDPRESS, purges=True),
    "django": Recipe(_DJANGO, purges=True),
    "nextjs": Recipe(_NEXTJS, purges=True),
    "php": Recipe(_PHP, purges=True),
    "webdav": Recipe(_WEBDAV),
    "mirror": Recipe(_MIRROR),
    "video": Recipe(_VIDEO),
}
