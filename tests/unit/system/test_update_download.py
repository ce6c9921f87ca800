"""Whatever a vendor's web server does, a download ends soon, and its message names the cause."""

import socket
import threading
import tracemalloc
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.errors import LicenseError
from licraft.licensing.keys import generate, load_public_keys, public_text
from licraft.licensing.update_files import name_update_file, read_update_file, write_update_file
from licraft.system import web_worker
from licraft.system.outbound import Route
from licraft.system.update_download import check_update_url, download_update

VENDOR = generate().public
POOL_KEY = "A" * 43
FILE = write_update_file(VENDOR, POOL_KEY, ["LIC1.a.b", "LIC1.c.d"])
MAX_BYTES = 10_000


def respond(status="200 OK", body="", **headers):
    lines = [f"HTTP/1.1 {status}", *(f"{k.replace('_', '-')}: {v}" for k, v in headers.items())]
    return "\r\n".join([*lines, "Connection: close", "", body]).encode()


@contextmanager
def web_server(*responses, repeated=b"", pause_s=0.0):
    """Yield the URL of a server that sends each response once, and then `repeated` for ever."""
    stopped = threading.Event()

    def serve():
        for response in responses:
            with suppress(OSError), listener.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(response)
                while repeated and not stopped.wait(pause_s):
                    connection.sendall(repeated)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}/file"
        finally:
            stopped.set()
            socket.create_connection(listener.getsockname()).close()  # In case no request came.
            thread.join()


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    for name in ("http_proxy", "HTTP_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("no_proxy", "*")


def fetch(url, deadline_s=30.0):
    text = download_update(url, MAX_BYTES, deadline_s=deadline_s)
    return text if text is None else read_update_file(text, VENDOR, POOL_KEY)


def test_file_arrives_through_a_redirect_and_with_other_line_ends():
    moved = respond("301 Moved", Location="/other")
    with web_server(moved, respond(body="\ufeff" + FILE.replace("\n", "\r\n"))) as url:
        assert fetch(url) == ["LIC1.a.b", "LIC1.c.d"]


def test_redirects_are_limited(monkeypatch):
    monkeypatch.setattr("licraft.system.update_download._MAX_REDIRECTS", 1)
    moved = respond("302 Found", Location="/again")
    with web_server(moved, moved) as url, pytest.raises(LicenseError, match="redirects more than"):
        fetch(url)


def test_missing_file_is_no_error():
    with web_server(respond("404 Not Found")) as url:
        assert fetch(url) is None


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (respond("503 Busy"), "HTTP status 503"),
        (respond("407 Login"), "the proxy wants a login"),
        (respond(body="<!DOCTYPE html><title>Sign in"), "such as a proxy's login page"),
        (respond(body=""), "the file is empty"),
        (respond(body=FILE[:-20]), "incomplete"),
        (respond(body=FILE[:20], Content_Length=len(FILE)), "incomplete"),
        (respond(body="ff\r\nLIC", Transfer_Encoding="chunked"), "incomplete"),
        (respond(body=FILE[:-20] + "A" * 20), "damaged"),
        (respond(body=write_update_file(VENDOR, "B" * 43, [])), "for another pool"),
        (respond(body=write_update_file(generate().public, POOL_KEY, [])), "another vendor"),
        (respond("302 Found", Location="http://vendor.example/"), "without HTTPS"),
        (respond("302 Found", Location="ftp://vendor.example/"), "without HTTPS"),
        (b"SSH-2.0-\x1b[2J\r\n", "not valid HTTP"),
        (b"", "the download failed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bad_response_is_explained(response, message):
    with web_server(response) as url, pytest.raises(LicenseError, match=message):
        fetch(url)


@pytest.mark.parametrize(
    ("start", "repeated", "pause_s", "message"),
    [
        (respond(), b"x" * 4096, 0.0, "more than 10000 bytes"),
        (respond("302 Found", Location="http://vendor.example/"), b"x" * 4096, 0.0, "HTTPS"),
        (respond(), b"x", 0.02, "takes too long"),
        (b"HTTP/1.1 200 OK\r\nX-Slow: ", b"x", 0.02, "takes too long"),
        (b"HTTP/1.1 200 OK\r\nX:" + b" " * 99_000 + b"\0\r\n\r\n", b"x", 0.02, "takes too long"),
    ],
    ids=["huge", "huge redirect", "slow body", "slow header", "header that is slow to parse"],
)
def test_endless_response_is_cut_off(start, repeated, pause_s, message):
    with (
        web_server(start, repeated=repeated, pause_s=pause_s) as url,
        pytest.raises(LicenseError, match=message),
    ):
        fetch(url, deadline_s=2.0 if pause_s else 30.0)


@pytest.mark.parametrize(
    ("start", "repeated"),
    [
        (respond(body="-1\r\n", Transfer_Encoding="chunked"), b"x" * 65536),
        (respond(Transfer_Encoding="chunked"), b"2\r\nxx\r\n" * 10_000),
        (b"HTTP/1.1 200 OK\r\n", b"X: " + b"x" * 60_000 + b"\r\n"),
    ],
    ids=["negative chunk", "tiny chunks", "headers"],
)
def test_no_response_fills_the_memory(start, repeated):
    with web_server(respond()) as url:  # httpx imports modules for its first request.
        web_worker.fetch({"method": "GET", "url": url}, "", None, MAX_BYTES)
    with web_server(start + repeated * 50) as url, ExitStack() as stack:
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        result = web_worker.fetch({"method": "GET", "url": url}, "", None, MAX_BYTES)
        peak = tracemalloc.get_traced_memory()[1]
    assert "error" in result or len(result["body"]) == MAX_BYTES
    assert peak < 500_000


def test_a_failure_names_the_setting_to_change(monkeypatch):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        proxy = f"127.0.0.1:{unused.getsockname()[1]}"
        monkeypatch.setenv("https_proxy", f"http://ann:secret@{proxy}")
        monkeypatch.setenv("no_proxy", "localhost")
        with pytest.raises(LicenseError, match=f"the proxy {proxy}: check `outbound.proxy`"):
            fetch("https://vendor.invalid/file")
    assert "needs a proxy" in Route().advise_on_failure("http://vendor.invalid", "no route")
    assert "outbound.ca_file" in Route().advise_on_failure(
        "https://a", "the certificate is not trusted"
    )


def test_server_that_is_down():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(LicenseError, match="Connection refused"):
            fetch(f"http://127.0.0.1:{unused.getsockname()[1]}/")


@pytest.mark.parametrize(
    "url",
    ["http://vendor.example", "file:///etc/passwd", "https://a:b@vendor.example", "https://", "x"],
)
def test_address_must_be_https(url):
    with pytest.raises(LicenseError, match="https://"):
        check_update_url(url)


def test_compressed_file_cannot_fill_the_memory(monkeypatch):
    large = write_update_file(VENDOR, POOL_KEY, ["x" * 100_000])
    monkeypatch.setattr("licraft.licensing.update_files.MAX_UPDATE_BYTES", 1000)
    with pytest.raises(LicenseError, match="more than 1000 bytes"):
        read_update_file(large, VENDOR, POOL_KEY)


@given(st.integers(0, len(FILE)), st.integers(0, 30), st.text("A1= <\n\0é", max_size=5))
def test_changed_file_gives_the_codes_or_an_error(start, length, text):
    with suppress(LicenseError):
        changed = FILE[:start] + text + FILE[start + length :]
        assert read_update_file(changed, VENDOR, POOL_KEY) == ["LIC1.a.b", "LIC1.c.d"]


def test_file_reveals_neither_its_pool_nor_its_codes():
    assert "LIC1" not in FILE
    assert POOL_KEY[:8].lower() not in name_update_file(VENDOR, POOL_KEY)
    assert write_update_file(VENDOR, POOL_KEY, ["LIC1.a.b", "LIC1.c.d"]) == FILE


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_address_applies_to_the_key_that_follows_it(tmp_path, encoding):
    keys = [
        generate().public,
        replace(VENDOR, updates_url="https://b.example/u"),
        generate().public,
    ]
    text = "".join(map(public_text, keys)).replace("\n", "\r\n")
    (tmp_path / "vendor.pub").write_bytes(text.encode(encoding))
    loaded = load_public_keys(tmp_path / "vendor.pub")
    assert [key.updates_url for key in loaded] == ["", "https://b.example/u", ""]
