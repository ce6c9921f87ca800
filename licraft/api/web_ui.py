"""Serves the web UI from the static files in `licraft/web`.

The HTML page is at `/`. The URLs of the other files contain a digest of all files, so a browser can
cache them forever and never mixes files from two releases. The web UI gets all of its data from the
public HTTP API.
"""

import gzip
import hashlib
import html
import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path

from licraft.api.cors_compression import accepts_gzip
from licraft.api.http.response import Header, Response

_WEB_DIR = Path(__file__).parent.parent / "web"
_INDEX_FILE = "index.html"
_DIGEST_PLACEHOLDER = b"{digest}"
"""The placeholder in index.html for the digest of all files."""
_MODULES_PLACEHOLDER = b"{modules}"
"""The placeholder for preload links. All scripts load up front, as the server may fail later."""
_OIDC_LIBRARY = "vendor/oauth4webapi-"
"""The one script that is not preloaded. The web UI imports it at startup if the pool needs it."""

_MEDIA_TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}

_ORIGIN = re.compile(r"https?://[A-Za-z0-9.:\[\]-]+(?=/|$)")
_DEFAULT_PORT = re.compile(r"(http://.*):80$|(https://.*):443$")

_ASSET_PATH = re.compile(r"/web/(?P<digest>[^/]+)/(?P<name>.*)")

_CACHE_FOREVER_HEADERS = {"Cache-Control": "public, max-age=31536000, immutable"}
_COMMON_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Vary": "Accept-Encoding",
}


@dataclass(frozen=True, slots=True)
class SignInOptions:
    """What the web UI needs to know about the pool's OpenID Connect provider."""

    issuer: str
    client_id: str
    scope: str
    token_endpoint: str
    """Empty until the server has reached the provider."""


@dataclass(frozen=True, slots=True)
class _StaticFile:
    """A static file that is ready to send, with its gzipped form, media type and ETag."""

    body: bytes
    zipped: bytes
    media: bytes
    etag: str


class _StaticFiles:
    """All files of the web UI by name, and their combined digest."""

    def __init__(self, directory: Path) -> None:
        bodies = {
            path.relative_to(directory).as_posix(): path.read_bytes()
            for path in sorted(directory.rglob("*"))
            if path.suffix in _MEDIA_TYPES
        }
        self.digest = _short_sha256(b"".join(name.encode() + body for name, body in bodies.items()))
        modules = "\n".join(
            f'<link rel="modulepreload" href="web/{self.digest}/{name}">'
            for name in bodies
            if name.endswith(".js") and not name.startswith(_OIDC_LIBRARY)
        )
        page = bodies[_INDEX_FILE].replace(_MODULES_PLACEHOLDER, modules.encode())
        page = page.replace(_DIGEST_PLACEHOLDER, self.digest.encode())
        self._files = {
            name: _prepare_static_file(name, body)
            for name, body in {**bodies, _INDEX_FILE: page}.items()
        }

    def find(self, name: str) -> _StaticFile | None:
        """Return the file with this name, or None."""
        return self._files.get(name)


class WebUi:
    """Responds to requests for the web UI's HTML page and static files."""

    def __init__(self, servers: Callable[[], Iterable[str]] = tuple, demo_url: str = "") -> None:
        """Set up the web UI. `servers` is a function that returns the URLs of the pool's servers.

        If the server that served the page stops responding, the browser fails over to these URLs.
        The page's content security policy forbids connections to any other address, except to
        `demo_url`, where `licraft demo` serves its controls, and to the identity provider.
        """
        self._servers = servers
        self._demo_url = demo_url
        self.describe_sign_in: Callable[[], SignInOptions | None] = lambda: None

    def serve_path(self, path: str, headers: Mapping[bytes, bytes]) -> Response | None:
        """Return the response for a web UI path, or None for any other path."""
        if path == "/":
            return _file_response(headers, self._find_page(), self._page_headers())
        if match := _ASSET_PATH.fullmatch(path):
            found = (
                _load_static_files().find(match["name"])
                if match["digest"] == _load_static_files().digest
                else None
            )
            return _file_response(headers, found, _CACHE_FOREVER_HEADERS)
        return None

    def server_origins(self) -> set[str]:
        """Return the origins of the pool's servers, in the form that browsers send."""
        return _find_origins(self._servers())

    def _find_page(self) -> _StaticFile | None:
        page = _load_static_files().find(_INDEX_FILE)
        sign_in = self.describe_sign_in()
        values = {"demo": self._demo_url, "oidc": sign_in and json.dumps(asdict(sign_in))}
        tags = "".join(
            f'<meta name="licraft-{name}" content="{html.escape(value)}">\n'
            for name, value in values.items()
            if value
        )
        if page is None or not tags:
            return page
        body = page.body.replace(b"<title>", f"{tags}<title>".encode(), 1)
        return _prepare_static_file(_INDEX_FILE, body)

    def _page_headers(self) -> dict[str, str]:
        sign_in = self.describe_sign_in()
        provider = _find_origins([sign_in.issuer, sign_in.token_endpoint] if sign_in else [])
        origins = filter(None, {*self.server_origins(), self._demo_url, *provider})
        policy = {
            "default-src": "'none'",
            "script-src": "'self'",
            "style-src": "'self'",
            "img-src": "'self'",
            "connect-src": " ".join(["'self'", *sorted(origins)]),
            "base-uri": "'none'",
            "form-action": "'none'",
            "frame-ancestors": "'none'",
            # Trusted Types prevent HTML injection, even if a script has a bug.
            "require-trusted-types-for": "'script'",
            "trusted-types": "'none'",
        }
        return {
            "Content-Security-Policy": "; ".join(f"{key} {value}" for key, value in policy.items()),
            "Cache-Control": "no-cache",
        }


def _find_origins(urls: Iterable[str]) -> set[str]:
    found = (match[0].lower() for url in urls if (match := _ORIGIN.match(url)))
    return {_DEFAULT_PORT.sub(r"\1\2", origin) for origin in found}


@cache
def _load_static_files() -> _StaticFiles:
    return _StaticFiles(_WEB_DIR)


def _file_response(
    request_headers: Mapping[bytes, bytes], file: _StaticFile | None, headers: dict[str, str]
) -> Response:
    if file is None:
        return Response(
            404,
            b"there is no such file\n",
            b"text/plain; charset=utf-8",
            _encode_headers(_COMMON_HEADERS),
        )
    headers = {**_COMMON_HEADERS, **headers, "ETag": file.etag}
    if file.etag.encode() in request_headers.get(b"if-none-match", b""):
        return Response(304, b"", b"", _encode_headers(headers))
    if accepts_gzip(request_headers.get(b"accept-encoding", b"")):
        return Response(
            200, file.zipped, file.media, _encode_headers({**headers, "Content-Encoding": "gzip"})
        )
    return Response(200, file.body, file.media, _encode_headers(headers))


def _encode_headers(headers: dict[str, str]) -> tuple[Header, ...]:
    return tuple(
        (name.lower().encode(), value.encode("latin-1")) for name, value in headers.items()
    )


def _prepare_static_file(name: str, body: bytes) -> _StaticFile:
    media = _MEDIA_TYPES[Path(name).suffix]
    return _StaticFile(body, gzip.compress(body, mtime=0), media, f'W/"{_short_sha256(body)}"')


def _short_sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
