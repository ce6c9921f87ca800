"""Addresses, and the order in which servers are tried."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.client.network.servers import (
    MAX_FAILED,
    MAX_SERVERS,
    MAX_VERSION,
    RETURN_S,
    SUSPECT_S,
    ServerSelector,
    normalize_server_url,
    normalize_server_urls,
    server_urls,
)
from licraft.errors import InvalidRequest
from licraft.schema.servers import ServerEntry, ServerList

A, B, C, D = (f"http://{name}:7700" for name in "abcd")


def servers(version: int, *urls: str) -> ServerList:
    entries = [ServerEntry(f"s{i}", url, "follower", "up") for i, url in enumerate(urls)]
    return ServerList(version, entries)


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("http://alpha:7700", "http://alpha:7700"),
        ("HTTPS://Alpha:7700/", "https://alpha:7700"),
        ("http://[::1]:7700", "http://[::1]:7700"),
        ("http://alpha", "http://alpha"),
        ("alpha:7700", "http://alpha:7700"),
        (" [::1]:7700 ", "http://[::1]:7700"),
        ("http://[fe80::1%25eth0]:7700", "http://[fe80::1%eth0]:7700"),
        ("http://[fe80::1%eth0]:7700", "http://[fe80::1%eth0]:7700"),
        ("http://[fe80::1%252]:7700", "http://[fe80::1%2]:7700"),
    ],
)
def test_urls(text, url):
    assert normalize_server_url(text) == url


@pytest.mark.parametrize(
    "text",
    [
        "",
        "alpha",
        "alpha:",
        "7700",
        "alpha:7700:beta:7701",
        "ftp://alpha",
        "http://",
        "http://alpha:7700/v1",
        "http://alpha:7700?x",
        "http://alpha:7700#x",
        "http://ann:pw@alpha:7700",
        "http://alpha:77000",
        "http://alpha:0",
        "http://alpha:x",
        "http://al pha",
        "http://alpha\r\nhost: x",
        "http://alph\u00e4:7700",
        "http://[::1",
        "http://" + "a" * 600,
    ],
)
def test_invalid_server_addresses_are_refused(text):
    with pytest.raises(InvalidRequest):
        normalize_server_url(text)


@given(st.text(max_size=60))
def test_any_text_is_a_url_or_refused(text):
    try:
        url = normalize_server_url(text)
    except InvalidRequest:
        return
    assert normalize_server_url(url) == url


@pytest.mark.parametrize(
    ("text", "urls"),
    [
        ("http://a:7700, https://b:7701", ("http://a:7700", "https://b:7701")),
        ("7700@a", ("http://a:7700",)),
        ("7700@[fe80::1%eth0]", ("http://[fe80::1%eth0]:7700",)),
        ("7700@[fe80::1%wlan0]:7701@b", ("http://[fe80::1%wlan0]:7700", "http://b:7701")),
        ("7700@a:7701@b:7702@c", ("http://a:7700", "http://b:7701", "http://c:7702")),
        ("7700@a,7701@b;7702@c", ("http://a:7700", "http://b:7701", "http://c:7702")),
        ("7700@[::1]:7701@10.0.0.1", ("http://[::1]:7700", "http://10.0.0.1:7701")),
        ("http://a:1,7700@b", ("http://a:1", "http://b:7700")),
        ("7700@a,,7700@a,", ("http://a:7700",)),
    ],
)
def test_accepted_forms_of_the_servers_variable(text, urls):
    assert server_urls(text) == urls


@pytest.mark.parametrize("text", ["", " , ", "alpha", "a@7700", "7700@a:b", "7700@a@b", "99999@a"])
def test_invalid_values_of_the_servers_variable(text):
    with pytest.raises(InvalidRequest):
        server_urls(text)


def test_too_many_servers_are_refused():
    with pytest.raises(InvalidRequest, match="17 servers"):
        ServerSelector([f"http://s{i}:1" for i in range(MAX_SERVERS + 1)])


def test_single_string_is_parsed_like_the_variable():
    assert normalize_server_urls("alpha:7700, http://beta:1") == (
        "http://alpha:7700",
        "http://beta:1",
    )


def test_the_given_order_until_a_list_is_known():
    assert ServerSelector([A, B, C]).failover_order(0) == (A, B, C)


def test_the_list_comes_first_and_the_given_urls_stay():
    routes = ServerSelector([A, B])
    assert routes.update_server_list(servers(3, C, B), A)
    assert routes.failover_order(0) == (C, B, A)
    routes.prefer_server(B)
    assert routes.failover_order(0) == (B, C, A)
    assert routes.failover_order(0, owner_url=A) == (A, C, B)


def test_only_a_newer_list_is_adopted():
    routes = ServerSelector([A])
    assert routes.update_server_list(servers(3, B), A)
    assert not routes.update_server_list(servers(3, C), A)
    assert not routes.update_server_list(servers(2, C), A)
    assert not routes.update_server_list(None, A)
    assert routes.server_list_version == 3
    assert routes.failover_order(0) == (B, A)


def test_invalid_list_entries_are_skipped():
    routes = ServerSelector([A])
    assert routes.update_server_list(servers(1, "file:///etc/passwd", B), A)
    assert routes.failover_order(0) == (B, A)
    assert not routes.update_server_list(servers(2, "nonsense"), A)
    assert not routes.update_server_list(
        servers(2, *(f"http://s{i}:1" for i in range(MAX_SERVERS + 1))), A
    )
    assert routes.server_list_version == 1


def test_a_list_without_servers_or_with_an_endless_version_changes_nothing():
    routes = ServerSelector([A])
    assert not routes.update_server_list(servers(1), A)
    assert not routes.update_server_list(servers(MAX_VERSION + 1, B), A)
    assert not routes.update_server_list(servers(-1, B), A)
    assert (routes.server_list_version, routes.failover_order(0)) == (0, (A,))
    assert routes.update_server_list(servers(MAX_VERSION, B), A)


@given(
    st.lists(
        st.tuples(
            st.integers(-5, 5),
            st.lists(st.tuples(st.text(max_size=5), st.sampled_from([A, B, C, "x"]), st.text())),
        )
    )
)
def test_any_server_list_keeps_the_configured_servers_and_stays_bounded(lists):
    routes = ServerSelector([D])
    newest = 0
    for version, entries in lists:
        found = [ServerEntry(name, url, text, text) for name, url, text in entries]
        adopted = routes.update_server_list(ServerList(version, found), A)
        assert not adopted or version > newest
        newest = max(newest, version) if adopted else newest
        assert routes.server_list_version == newest
        assert D in routes.failover_order(0)
        assert set(routes.failover_order(0)) <= {A, B, C, D}


def test_a_list_does_not_lead_from_https_to_http():
    routes = ServerSelector(["https://a:7700"])
    assert routes.update_server_list(servers(1, B, "https://c:7700"), A)
    assert routes.failover_order(0) == ("https://c:7700", "https://a:7700")


def test_failed_server_is_tried_last_for_a_while():
    routes = ServerSelector([A, B, C])
    routes.record_failure(A, now=10)
    assert routes.failover_order(10) == (B, C, A)
    assert routes.failover_order(10, owner_url=A) == (B, C, A)
    assert routes.failover_order(10, owner_url=A, trust_home=True) == (A, B, C)
    assert routes.failover_order(10 + SUSPECT_S) == (A, B, C)
    assert routes.failover_order(10 + SUSPECT_S, suspect_s=2 * SUSPECT_S) == (B, C, A)
    routes.record_failure(A, now=20)
    routes.record_success(A)
    assert routes.failover_order(20) == (A, B, C)


def test_servers_are_tried_in_rotation_if_all_have_failed():
    routes = ServerSelector([A, B, C])
    asked = []
    for now in range(6):
        asked.append(routes.failover_order(now, owner_url=A)[0])
        routes.record_failure(asked[-1], now)
    assert asked == [A, B, C, A, B, C]


def test_a_home_that_left_the_list_is_remembered_too():
    routes = ServerSelector([A])
    routes.update_server_list(servers(1, B), A)
    routes.record_failure(D, now=10)
    assert routes.failover_order(10, owner_url=D) == (B, A, D)


def test_what_is_remembered_of_servers_is_bounded():
    routes = ServerSelector([A])
    for number in range(10 * MAX_FAILED):
        routes.record_failure(f"http://s{number}:1", now=number)
    assert len(routes._failed_at) == MAX_FAILED


def test_a_checkout_stays_with_the_pool_that_granted_it():
    """The server lists of two pools are never mixed, whatever their versions."""
    routes = ServerSelector([A, C])
    routes.update_server_list(servers(3, A, B), A)
    routes.update_server_list(servers(9, C, D), C)
    assert routes.failover_order(0, owner_url=B) == (B, A, C, D)
    assert routes.server_list_for(A).version == 3
    routes.update_server_list(servers(4, B), B)
    assert routes.server_list_for(B).urls == (B,)
    assert routes.server_list_for(D).version == routes.server_list_version == 9


@pytest.mark.parametrize(
    ("lists", "first"),
    [
        pytest.param({C: (C, D)}, (A, B), id="a site that has never responded"),
        pytest.param({A: (A, B), C: (C, D)}, (A, B), id="a site that has responded"),
        pytest.param({C: (C, B, A)}, (C, B), id="one pool"),
        pytest.param({A: (D,), C: (D,)}, (C, D), id="other names for the servers of one pool"),
    ],
)
def test_new_requests_return_to_the_first_pool_a_minute_after_its_failure(lists, first):
    routes = ServerSelector([A, B, C])
    for version, (sender, urls) in enumerate(lists.items(), 1):
        routes.update_server_list(servers(version, *urls), sender)
    routes.record_failure(A, 0.0)
    routes.record_failure(B, 0.0)
    routes.prefer_server(C)
    assert routes.failover_order(RETURN_S - 1)[0] == C
    assert routes.failover_order(RETURN_S)[:2] == first
    assert routes.failover_order(RETURN_S, owner_url=C)[0] == C
    routes.record_success(A)  # A denial does not make a server the preferred one.
    assert routes.failover_order(RETURN_S)[:2] == first
    routes.record_failure(A, RETURN_S)
    assert routes.failover_order(2 * RETURN_S - 1)[0] != A


def test_a_list_that_arrives_on_the_way_is_walked_too():
    routes = ServerSelector([A, B])
    seen = []
    for url in routes.iter_servers(lambda: 0.0):
        seen.append(url)
        if url == A:
            routes.update_server_list(servers(1, C, B), A)
    assert seen == [A, C, B]


def test_a_pool_whose_servers_were_all_replaced_is_found_by_the_given_urls():
    routes = ServerSelector([A])
    routes.update_server_list(servers(7, B, C), A)
    routes.prefer_server(B)
    seen = []
    for url in routes.iter_servers(lambda: 0.0):
        seen.append(url)
        if url == D:
            break
        routes.record_failure(url, 0.0)
        if url == A:  # the name leads to one of the new servers
            routes.update_server_list(servers(8, D), A)
    assert seen == [B, C, A, D]
    assert routes.failover_order(0) == (D, A)


def test_a_walk_ends_whatever_lists_arrive():
    routes = ServerSelector([A])
    seen = []
    for version, url in enumerate(routes.iter_servers(lambda: 0.0), start=1):
        seen.append(url)
        routes.update_server_list(servers(version, f"http://s{version}:1"), A)
    assert len(seen) == 2 * MAX_SERVERS


def test_new_addresses_are_tried_before_a_silent_server_has_failed():
    selector = ServerSelector(["https://old:7700"])
    selector.reload_urls = lambda: ("https://new:7700",)
    walk = selector.iter_servers(lambda: 0.0, "https://old:7700", trust_home=True)
    assert list(walk) == ["https://old:7700", "https://new:7700"]
