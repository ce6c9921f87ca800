"""Peer connections during membership changes: which servers are accepted, and how they learn about
other members.
"""

import asyncio
import logging

import pytest
from pysyncobj.node import Node
from support.network.attackers import CertificateDirectory
from support.network.loopback import free_addresses
from support.polling import until
from transport_members import Member, connected, frame, running
from transport_members import long_timeouts as long_timeouts
from transport_members import quick_retries as quick_retries

from licraft.replication import peer_transport
from licraft.replication.engine import MemberList
from licraft.replication.peer_messages import MEMBERS, REFUSED

pytestmark = pytest.mark.real_time

NAMES = ["alpha", "beta", "gamma"]


def listed(addresses: dict[str, str], names: str, index: int) -> MemberList:
    """The servers whose names begin with these letters."""
    return MemberList(index, {n: a for n, a in addresses.items() if n[0] in names}, {})


async def test_a_joining_server_is_accepted_and_receives_the_member_list():
    addresses = free_addresses([*NAMES, "delta"])
    founders = {name: addresses[name] for name in NAMES}
    old = [Member(name, founders) for name in NAMES]
    new = Member("delta", {name: addresses[name] for name in ("alpha", "delta")})
    async with running(*old):
        await connected(*old)
        async with running(new):
            with pytest.raises(AssertionError, match="did not come true"):
                await until(lambda: new.peers.connected, 0.3)
            old[0].peers.set_members(listed(addresses, "abgd", 7))
            # All servers learn about delta from alpha.
            await until(lambda: new.peers.connected == set(NAMES))
            await until(lambda: old[2].peers.connected == {"alpha", "beta", "delta"})


async def test_a_server_that_was_offline_learns_about_new_members():
    addresses = free_addresses([*NAMES, "delta"])
    founders = {name: addresses[name] for name in NAMES}
    away = Member("beta", founders)
    gamma = Member("gamma", founders)
    delta = Member("delta", addresses)
    for member in (gamma, delta):
        member.peers.set_members(listed(addresses, "bgd", 9))
    async with running(away, gamma, delta):
        # Beta has learned about delta only from gamma.
        await until(lambda: away.peers.connected == {"gamma", "delta"})
        await until(lambda: "beta" in delta.peers.connected)
        assert delta.peers.send(Node("beta"), {"type": "timeout_now", "term": 3})
        await until(lambda: away.received == [("delta", {"type": "timeout_now", "term": 3})])


def test_a_removed_server_is_notified_and_cannot_reconnect(tmp_path, caplog):
    async def scenario():
        addresses = free_addresses(NAMES)
        authority = CertificateDirectory(tmp_path / "ca")
        alpha, beta, gamma = (Member(n, addresses, tls=authority.of(n)) for n in NAMES)
        async with running(alpha, beta, gamma):
            await until(lambda: len(gamma.peers.connected) == 2 and len(alpha.peers.connected) == 2)
            alpha.peers.set_members(listed(addresses, "ab", 9))
            await until(lambda: not gamma.peers.connected)
            assert alpha.lost == ["gamma"]
            assert "'gamma' is no longer a member of the pool" in caplog.text
            # The refusal of its next attempt may already have replaced that reason.
            assert gamma.peers.rejection_reason in (
                "'gamma' is no longer a member of the pool",
                "'gamma' is not a member of the pool, according to 'alpha'",
                "'gamma' is not a member of the pool, according to 'beta'",
            )
            assert not alpha.peers.send(Node("gamma"), {"type": "timeout_now", "term": 3})
            await asyncio.sleep(0.2)  # Gamma keeps trying to connect.
            assert alpha.peers.connected == {"beta"}
            assert beta.peers.connected == {"alpha"}
            # Each of two reasons once per peer, and not once per attempt.
            assert 1 <= caplog.text.count("refuses this server") <= 4
            # Gamma can be added again.
            alpha.peers.set_members(listed(addresses, "abg", 12))
            await until(lambda: len(gamma.peers.connected) == 2)
            assert gamma.peers.rejection_reason == ""

    with caplog.at_level(logging.ERROR):
        asyncio.run(scenario())


async def test_a_removed_server_that_is_not_dialed_finds_out(monkeypatch):
    monkeypatch.setattr(peer_transport, "PROBE_INTERVAL_S", 0.05)

    addresses = free_addresses(NAMES)
    alpha, beta = (Member(name, addresses) for name in NAMES[:2])
    beta.peers.set_members(listed(addresses, "bg", 9))
    async with running(alpha, beta):
        await until(lambda: alpha.peers.rejection_reason)
        assert not alpha.peers.connected


async def test_founders_with_different_lists_are_rejected_but_a_joining_server_is_accepted():
    addresses = free_addresses(["alpha", "beta"])
    alpha = Member("alpha", addresses)
    beta = Member("beta", {**addresses, "gamma": "127.0.0.1:1"})
    async with running(alpha, beta):
        await until(lambda: "different lists of servers" in beta.peers.rejection_reason)
    alpha = Member("alpha", addresses)
    beta = Member("beta", {**addresses, "gamma": "127.0.0.1:1"})
    beta.peers._joining = True
    async with running(alpha, beta):
        await connected(alpha, beta)


async def test_a_server_alone_listens_for_one_that_is_added():
    addresses = free_addresses(["alpha", "beta"])
    alpha = Member("alpha", {"alpha": addresses["alpha"]})
    beta = Member("beta", addresses)
    alpha.peers.set_members(listed(addresses, "a", 3))
    async with running(alpha, beta):
        await until(lambda: "not a member of the pool" in beta.peers.rejection_reason)
        alpha.peers.set_members(listed(addresses, "ab", 5))
        await connected(alpha, beta)


@pytest.mark.parametrize("body", [b"x", b"\x92\x01\x91\x92\xa4beta\xa1x", b"\x93\x01\x90\x90"])
async def test_a_malformed_list_of_servers_closes_the_connection(body):
    addresses = free_addresses(["alpha", "beta"])
    alpha, beta = (Member(name, addresses) for name in addresses)
    async with running(alpha, beta):
        await connected(alpha, beta)
        link = beta.peers._connections["alpha"]
        link.send(MEMBERS, body)
        link.flush()
        await until(lambda: link.closed)
        assert alpha.lost == ["beta"]
        await connected(alpha, beta)


async def test_a_rejection_is_trusted_only_with_the_certificate_of_its_sender(tmp_path):
    """A certificate of the pool under another name is not enough to refuse a server."""

    addresses = free_addresses(["alpha", "beta"])
    authority = CertificateDirectory(tmp_path / "ca")
    beta = Member("beta", addresses, tls=authority.of("beta"))
    impostor = authority.of("gamma").create_ssl_context(accepts=True)

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        writer.write(frame(REFUSED, b"go away"))
        await writer.drain()
        writer.close()

    host, port = addresses["alpha"].split(":")
    server = await asyncio.start_server(refuse, host, int(port), ssl=impostor)
    async with server, running(beta):
        await asyncio.sleep(0.3)
        assert beta.peers.rejection_reason == ""


def dismissing(member: Member, own: str):
    """Assign a member to the pool with this key, and make it reject peers with another pool's
    data.
    """
    member.peers.pool_key = lambda: own
    member.peers.exclusion_reason = lambda server, key: (
        f"{server} has {key}" if key not in (own, None) else ""
    )


async def test_a_server_with_data_of_another_pool_is_rejected_with_the_reason():
    addresses = free_addresses(["alpha", "beta"])
    alpha, beta = (Member(name, addresses) for name in addresses)
    dismissing(alpha, "old")
    dismissing(beta, "new")
    async with running(alpha, beta):
        await until(lambda: beta.peers.own_exclusion_reason == "beta has new")
        assert not alpha.peers.connected
        # It has its own data again.
        dismissing(beta, "old")
        await connected(alpha, beta)
        assert beta.peers.own_exclusion_reason == ""


async def test_connected_servers_disconnect_when_they_form_different_pools():
    addresses = free_addresses(["alpha", "beta"])
    alpha, beta = (Member(name, addresses) for name in addresses)
    alpha.peers.pool_key = lambda: "old"
    async with running(alpha, beta):
        await connected(alpha, beta)
        dismissing(beta, "new")
        beta.peers.set_members(listed(addresses, "ab", 3))
        await until(lambda: alpha.peers.own_exclusion_reason == "alpha has old")
        assert beta.lost == ["alpha"]


async def test_a_server_of_the_last_release_is_accepted_without_a_pool_key():
    addresses = free_addresses(["alpha", "beta"])
    alpha, beta = (Member(name, addresses) for name in addresses)
    dismissing(alpha, "key")
    async with running(alpha, beta):
        await connected(alpha, beta)


def with_second_gamma(addresses: dict[str, str]) -> Member:
    """Return alpha, which has a leader and knows generation 2 of gamma."""
    alpha = Member("alpha", addresses)
    voters = {"alpha": addresses["alpha"], "gamma#2#aa": addresses["gamma"]}
    alpha.peers.set_members(MemberList(9, voters, {}))
    alpha.peers.live_leader = lambda: "alpha"
    return alpha


async def test_another_generation_does_not_replace_the_connection_of_a_member():
    addresses = free_addresses(["alpha", "gamma", "elsewhere"])
    elsewhere = addresses.pop("elsewhere")
    alpha, gamma = with_second_gamma(addresses), Member("gamma#2#aa", addresses)
    other = Member("gamma#3#bb", addresses | {"gamma": elsewhere})
    async with running(alpha, gamma):
        await connected(alpha, gamma)
        async with running(other):
            await until(lambda: "set `generation: 2`" in other.peers.rejection_reason)
            assert other.peers.own_exclusion_reason == ""
            assert (alpha.lost, alpha.peers.member_ids) == ([], {"gamma": "gamma#2#aa"})


@pytest.mark.parametrize("doubt", ["no leader", "the peer leads", "a newer member list"])
async def test_later_generation_is_accepted_only_while_a_server_may_be_behind(doubt):
    addresses = free_addresses(["alpha", "gamma"])
    alpha, gamma = with_second_gamma(addresses), Member("gamma#3#bb", addresses)
    leader = {"no leader": None, "the peer leads": "gamma#3#bb"}.get(doubt, "beta")
    alpha.peers.live_leader = lambda: leader
    if doubt == "a newer member list":
        alpha.peers.receive_member_list("beta", 12, list(addresses.items()))
    async with running(alpha, gamma):
        await connected(alpha, gamma)
        leader = "alpha"
        voters = {"alpha": addresses["alpha"], "gamma#2#aa": addresses["gamma"]}
        alpha.peers.set_members(MemberList(12, voters, {}))
        await until(lambda: "set `generation: 2`" in gamma.peers.rejection_reason)


async def test_configured_host_is_trusted_for_a_move_but_not_after_the_next_one():
    own = free_addresses(["alpha"])  # Alpha never dials, and does not probe within this test.
    alpha = Member("alpha", own | {"beta": "127.0.0.2:1"})

    def move_beta(index: int, host: str):
        alpha.peers.set_members(MemberList(index, own | {"beta": f"{host}:1"}, {}))

    move_beta(1, "127.0.0.2")  # These two are replayed from the log at startup.
    move_beta(2, "127.0.0.3")
    async with running(alpha):
        assert alpha.peers.peer_hosts("beta") == {"127.0.0.2", "127.0.0.3"}
        move_beta(3, "127.0.0.2")
        move_beta(4, "127.0.0.4")
        assert alpha.peers.peer_hosts("beta") == {"127.0.0.4"}
