"""Protection against CSRF and DNS rebinding: any website can reach localhost through a browser.

A pool without access tokens serves only local applications. The tests use the headers that browsers
send (W3C Fetch Metadata) and those that applications send. Each request is sent twice, because the
second may hit the header cache.
"""

import ipaddress

import pytest
from integration.helpers.api_fakes import (
    ADMIN,
    CLIENT,
    TOKENS,
    FakeLicenseServer,
    RawConnection,
    serving,
)

from licraft.api.routes import ROUTES

pytestmark = pytest.mark.real_time

BODY = b'{"feature":"cad"}'
CHECKOUT, DRAIN = "POST /v1/authorizations", "POST /v1/servers/beta/drain"
NAMES = {"name": "cad", "server": "beta", "id": "x", "user": "ann", "vendor": "0b"}
CHANGES = [
    f"{call.method} {call.path.format(action='revoke', **NAMES)}"
    for call in ROUTES
    if call.method != "GET"
]
PROXY = ipaddress.ip_network("127.0.0.1")


async def send_request(lines, *, call=CHECKOUT, version="1.1", **options):
    """Send a request with these header lines, and return the response's status and body."""
    async with serving(FakeLicenseServer(), **options) as server:
        wire = await RawConnection.to(server.port)
        length = f"Content-Length: {len(BODY)}"
        head = "\r\n".join([f"{call} HTTP/{version}", *lines, length, "", ""])
        await wire.send(head.encode() + BODY)
        answer = await wire.answer()
        if version == "1.1":
            await wire.send(head.encode() + BODY)
            assert (await wire.answer()).comparable() == answer.comparable()
        wire.close()
        return answer.status, answer.body.decode()


@pytest.mark.parametrize(
    "lines",
    [
        ["Host: localhost:7700", "Sec-Fetch-Site: cross-site"],
        ["Host: localhost:7700", "Sec-Fetch-Site: same-site", "Origin: http://localhost:3000"],
        ["Host: localhost:7700", "Origin: http://evil.example"],
        ["Host: localhost:7700", "Origin: http://localhost:3000"],
        ["Host: localhost:7700", "Origin: null"],
    ],
)
async def test_cross_origin_page_cannot_change_the_pool(lines):
    for call in CHANGES:
        status, body = await send_request(lines, call=call)
        assert (call, status) == (call, 403)
        assert "another website" in body


async def test_the_public_url_is_accepted_only_while_it_is_configured():
    request = b"POST /a/b/v1/authorizations HTTP/1.1\r\nHost: Gateway.example\r\n"
    request += b"Content-Length: %d\r\n\r\n%b" % (len(BODY), BODY)
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        for url, status in [
            ("https://gateway.example/a/b", 201),
            ("https://gateway.example/a", 404),
            ("", 403),
        ]:
            server.set_public_url(url)
            for _ in range(2):
                await wire.send(request)
                assert (await wire.answer()).status == status
        wire.close()


@pytest.mark.parametrize("call", [CHECKOUT, "GET /v1/pool", "GET /", "GET /v1/events", DRAIN])
@pytest.mark.parametrize(
    "host",
    ["evil.example", "evil.example:7700", "localhost.evil.example", "127.0.0.1.evil.example"],
)
async def test_dns_rebinding_cannot_read_or_change_the_pool(host, call):
    status, body = await send_request([f"Host: {host}", "Sec-Fetch-Site: same-origin"], call=call)
    assert status == 403
    assert host in body
    assert "http://127.0.0.1" in body


@pytest.mark.parametrize(
    "host", ["10.0.0.5:7700", "[2001:db8::1]:7700", "128.0.0.1", "ws12", "0.0.0.0"]
)
async def test_non_local_host_headers_are_refused(host):
    assert (await send_request([f"Host: {host}"]))[0] == 403


@pytest.mark.parametrize(
    "lines",
    [
        [],
        ["Host:"],
        *(
            [f"Host: {host}"]
            for host in [
                "localhost",
                "LOCALHOST:7700",
                "localhost.",
                "localhost.:7700",
                "alpha.localhost:7700",
                "127.0.0.1",
                "127.0.0.1:7700",
                "127.1.2.3",
                "127.1:7700",
                "2130706433",
                "[::1]:7700",
                "[::1]",
                "[0:0:0:0:0:0:0:1]:80",
                "[::ffff:127.0.0.1]:7700",
                "ws12.corp.example:7700",
            ]
        ),
        ["Host: localhost:7700", "Sec-Fetch-Site: same-origin", "Origin: http://localhost:7700"],
        ["Host: localhost:7700", "Sec-Fetch-Site: none"],
        ["Host: localhost:7700", "Origin: http://localhost:7700"],
    ],
)
async def test_local_applications_and_the_web_ui_are_allowed(lines):
    urls = ["http://WS12.corp.example:7700"]
    for call in (CHECKOUT, DRAIN):
        assert (await send_request(lines, call=call, urls=urls))[0] in (200, 201)


async def test_http_1_0_needs_no_host():
    assert (await send_request([], version="1.0"))[0] == 201


async def test_trusted_proxy_may_send_any_host_header():
    """nginx sends its `upstream` name as the Host header, and forwards the browser's origin
    headers.
    """
    passed_on = [
        "Host: licraft",
        "X-Forwarded-For: 10.1.2.3",
        "Origin: http://licenses.example.com",
    ]
    assert (await send_request(passed_on, proxies=[PROXY]))[0] == 201
    assert (await send_request([*passed_on, "Sec-Fetch-Site: cross-site"], proxies=[PROXY]))[
        0
    ] == 403
    assert (await send_request(passed_on))[0] == 403
    assert (await send_request(passed_on[:1], proxies=[PROXY]))[0] == 403


async def test_with_tokens_any_host_and_origin_are_allowed():
    token = f"Authorization: Bearer {CLIENT}"
    lines = [
        "Host: pool.example",
        "Origin: http://app.example",
        "Sec-Fetch-Site: cross-site",
        token,
    ]
    assert (await send_request(lines, tokens=TOKENS))[0] == 201
    admin = ["Host: pool.example", f"Authorization: Bearer {ADMIN}"]
    assert (await send_request(admin, call=DRAIN, tokens=TOKENS))[0] == 200
