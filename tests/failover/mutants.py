"""Mutants that each remove one fix of the failover, such as those of the causes A to E."""

from support.runner.mutants import Mutant

from licraft.client.checkouts.checkout import CheckoutRequester
from licraft.client.checkouts.checkout_state import PendingCheckout
from licraft.client.checkouts.heartbeats import HeartbeatSender
from licraft.client.checkouts.server_watch import ServerWatch
from licraft.client.network.hedging import HedgedSender
from licraft.client.network.servers import ServerSelector
from licraft.client.tasks import wait_for_any_task
from licraft.server.checkout.ending.duplicates import DuplicateRemover
from licraft.server.consensus.server_lease import ServerLease

_should_repeat_now = CheckoutRequester._should_repeat_now
_renew = HeartbeatSender.renew
_start_walk = HedgedSender.start_walk
_send_with_failover = HedgedSender.send_with_failover
_update_server_list = ServerSelector.update_server_list


async def never_ask_the_pool(self, request):
    await wait_for_any_task([request], None)
    return False


def use_a_new_id(self, url):
    self._successor_of = None
    self.mark_maybe_executed(url)


def repeat_only_after_connecting(self, attempt, failure, sent_at):
    return bool(attempt.url) and _should_repeat_now(self, attempt, failure, sent_at)


def remember_drained_servers(self, servers, sender):
    if is_newest := _update_server_list(self, servers, sender):
        self.drained = {entry.url for entry in servers.list if entry.state == "draining"}
    return is_newest


async def skip_drained_servers(self, owner_url, batch):
    """As in 1.0, a heartbeat goes to a drained server only in the last 40% of the `ttl`."""

    def list_skipped():
        hold = batch[0].hold
        is_urgent = hold.valid_until - self._clock() < 0.4 * hold.ttl_s
        return set() if is_urgent else self._server_selector.drained - {owner_url}

    self._sender.list_skipped = list_skipped
    await _renew(self, owner_url, batch)


def walk_past_skipped_servers(self, urls):
    skipped = getattr(self, "list_skipped", set)()
    return _start_walk(self, (url for url in urls if url not in skipped))


async def try_each_server_once(self, urls, *arguments, **keywords):
    seen = set()
    unique = (url for url in urls if url not in seen and not seen.add(url))
    return await _send_with_failover(self, unique, *arguments, **keywords)


def remove_fix(name, row, replaced):
    return Mutant(name, replaced, killed_by=rf"no known cause: .* \| {row}:")


NO_WATCH = remove_fix(
    "A: a waiter asks the pool", "waiter", {(ServerWatch, "wait_for_failure"): never_ask_the_pool}
)
NEW_ID = remove_fix(
    "B: a retry has the same ID", "waiter", {(PendingCheckout, "hand_over"): use_a_new_id}
)
ONE_CONNECTION = remove_fix(
    "C: a failed connection is repeated",
    "newcomer",
    {(CheckoutRequester, "_should_repeat_now"): repeat_only_after_connecting},
)
SKIPS_DRAINED = remove_fix(
    "D: heartbeats go to drained servers",
    "holder",
    {
        (ServerSelector, "update_server_list"): remember_drained_servers,
        (HeartbeatSender, "renew"): skip_drained_servers,
        (HedgedSender, "start_walk"): walk_past_skipped_servers,
    },
)
NEVER_READY = remove_fix(
    "D: a drained server is ready as a last resort",
    "holder",
    {(ServerLease, "is_last_resort"): lambda self: False},
)
NO_REPORT = Mutant(
    "the pool ends a reported duplicate",
    {(DuplicateRemover, "report"): lambda self, kept_tokens, abandoned_ids: None},
    killed_by="lasting duplicate",
)
ONE_CHECKIN = remove_fix(
    "E: a checkin tries its server again",
    "waiter(-early)?",
    {(HedgedSender, "send_with_failover"): try_each_server_once},
)
