"""A server's HTTP requests to the internet, where a web server cannot be trusted to behave.

Each request runs in a subprocess that is killed at a deadline. httpx only limits each read, logs
secret URLs, and holds the GIL for most of a minute to reject one long header of blanks.
"""

import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import msgspec

from licraft import __version__
from licraft.errors import TextError
from licraft.system.certificates import read_ca_file
from licraft.system.outbound import Route
from licraft.util.python_process import python_command

USER_AGENT = f"licraft/{__version__}"
DEADLINE_S = 60.0


class WebRequestError(Exception):
    """A request got no complete response. The text may contain parts of the URL."""


@dataclass(frozen=True, slots=True)
class WebResponse:
    """A response, with the start of its body. `location` is the URL to which it redirects."""

    status: int
    body: bytes
    location: str
    retry_after: str


def send_request(
    url: str,
    route: Route,
    ca_file: Path | None,
    headers: Mapping[str, str],
    *,
    body: bytes | None = None,
    max_bytes: int = 0,
    deadline_s: float = DEADLINE_S,
) -> WebResponse:
    """Send a GET, or a POST if there is a body. This call blocks, and raises WebRequestError.

    It follows no redirect, trusts `ca_file` besides the system's CAs, and reads at most `max_bytes`
    of a successful response.
    """
    try:
        proxy = route.find_proxy(url)
        job = {
            "request": {
                "method": "GET" if body is None else "POST",
                "url": url,
                "headers": {"User-Agent": USER_AGENT, "Accept-Encoding": "identity", **headers},
                "content": body,
            },
            "proxy_url": proxy.url if proxy else "",
            "ca_pem": read_ca_file(ca_file) if ca_file else None,
            "max_bytes": max_bytes,
            "deadline_s": deadline_s,
        }
        worker = subprocess.run(
            python_command("licraft.system.web_worker", "-P"),
            input=msgspec.msgpack.encode(job),
            capture_output=True,
            timeout=deadline_s,
            check=True,
        )
        result = msgspec.msgpack.decode(worker.stdout)
    except TextError as error:
        raise WebRequestError(f"`ca_file`: {error}") from None
    except subprocess.TimeoutExpired:
        raise WebRequestError("the web server takes too long to respond") from None
    except subprocess.CalledProcessError as error:
        last_line = error.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise WebRequestError(f"httpx exited with status {error.returncode}: {last_line}") from None
    except (OSError, ValueError) as error:
        raise WebRequestError(str(error)) from None
    if "error" in result:
        raise WebRequestError(result["error"])
    return WebResponse(**result)
