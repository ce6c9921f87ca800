"""Values that servers, clients and commands all assume. This module imports nothing."""

DEFAULT_API_PORT = 7700
DEFAULT_URL = f"http://127.0.0.1:{DEFAULT_API_PORT}"
"""Where commands look for a server if nothing else names one."""
DEFAULT_PROXY_PORT = 80
"""That of any `http://` URL. The C client has a copy."""
POOL_CA_PREFIX = "licraft pool "
"""How the common name of every CA that licraft creates begins."""
CA_WARNING_S = 30 * 86_400
"""How long before the expiry of the pool's CA a client warns about it."""
