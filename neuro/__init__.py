"""NeuroCache: a self-hosted CDN and caching reverse proxy.

This module defines only the version. Every CLI command imports it first, so it must stay cheap to
import and free of side effects.
"""

__version__ = "0.8.0"
