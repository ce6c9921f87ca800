"""Reads the numbers in denials and in the output of `licraft why`."""

import re

from consistency.counts import Figure, check_booking_use, check_limit_use
from consistency.responses import require
from consistency.terminal import Connection, check_units, check_wording, read_parts
from licraft.cli.why import why
from licraft.schema.queue import QueueList

_SUBJECT = re.compile(
    r"(?:^|; |but |(?<=of ))(cad|sim|flow|mesh): |needs? \d+ (?:more )?(\w+)(?= and )"
)
_SENTENCES = {
    r"(\d+) of (\d+) \w+ (?:is|are) in use": ("taken", "in service"),
    r"(\d+) more (?:is|are) held for the clients": ("held for a down server",),
    r"(\d+) of (\d+) \w+ (?:is|are) free": ("free for someone", "in service"),
    r"^ and (\d+) (?:is|are) free": ("free for someone",),
    r"the pool has only (\d+)": ("in service",),
    r"(\d+) (?:of them )?offline or booked": ("offline or booked",),
}
"""What a denial can say about a feature as a whole, with the quantities of its numbers."""


def read_denial(problem, units):
    """Return the figures in a denial. `units` are the features that pay for products."""
    check_wording("a denial", problem.detail)
    return _read_reasons("a denial", problem.detail, units, problem.in_use, problem.deployed)


def check_quota_use(state, request, detail):
    """Compare what a denial says about a limit or a booking with the state before the request."""
    if state.pending or request.instead_of or len(request.parts) > 1:
        return  # The quota may also count an earlier request or part, or omit the old seats.
    for feature, *numbers in re.findall(
        r"(\w+): [\w ]+ has (\d+) \w+, and is limited to (\d+)", detail
    ):
        check_limit_use(state, request.client, feature, *map(int, numbers))
    for *numbers, job in re.findall(
        r"(\d+) of (?:the )?(\d+) (?:\w+ )?(?:of|that) job (\w+)", detail
    ):
        check_booking_use(state, job, *map(int, numbers))


def read_why(client, check, units):
    """Return the figures in a dry run, and in what `licraft why` prints for it."""
    connection = Connection(
        check=lambda *_, **__: check, queue=lambda *_, **__: QueueList([], 0, {}, [])
    )
    text = connection.run(
        why,
        feature=check.feature,
        count=check.count,
        user=client.user,
        host=client.host,
        options={},
    )
    check_wording("why", text)
    headline = text.partition("\n")[0]
    if check.feature in units:
        check_units("why", headline)
    if not check.granted:
        return _read_reasons("why", headline, units, check.taken, check.in_service)
    if found := re.match(r"Yes: (\d+) \w+ of \w+ (is|are) free", headline):
        require(check.alternatives or int(found[1]) == check.unused, "wrong text in why", text)
    numbers = {"taken": check.taken, "checked out": check.in_use}
    return [Figure("why", (check.paid or check).feature, *each) for each in numbers.items()]


def _read_reasons(view, text, units, in_use, in_service):
    """Read the reason for each alternative. With only one, the response's fields must match it."""
    _, *parts = _SUBJECT.split(text)
    figures = []
    for named, paying, reason in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
        feature, numbers = named or paying, []
        if feature in units:
            check_units(view, reason.partition(";")[0])
        for pattern, quantities in _SENTENCES.items():
            if found := re.search(pattern, reason):
                numbers += zip(quantities, map(int, found.groups()), strict=True)
        if numbers and len(parts) == 3 and in_service:
            numbers += [("taken", in_use), ("in service", in_service)]
        numbers += read_parts(reason.partition(";")[0], "offline|booked").items() if numbers else ()
        figures += [Figure(view, feature, *each) for each in numbers]
    return figures
