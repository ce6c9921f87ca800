"""An application that uses each kind of seat, for the host programs in `test_client_hosts.py`."""

import json
import os
import time
from concurrent.futures import Future

from licraft.client import Client, ClientError

KINDS = ("pool", "offline", "trial", "node-locked", "activation")
"""The kinds of seat. Each has a feature with its name."""
SETTINGS = json.loads(os.environ.get("HOSTED_SETTINGS", "{}"))


def create_client(kind, call=None):
    connection = SETTINGS["connection"] if kind in ("pool", "offline") else None
    return Client(vendor_key=SETTINGS["vendor_key"], connection=connection, call=call)


def use_seat(client, kind, wait=Future.result):
    """Get a seat, return it, and report its license model. `wait` waits for a future's seat."""
    if kind == "offline":
        client.take_offline(kind)
    elif kind == "activation":
        client.activate(kind, SETTINGS["activation_key"], SETTINGS["service"])
    with wait(client.checkout_soon(kind)) as seat:
        if kind == "pool" and SETTINGS["wait_for_renewal"]:
            before_s = seat.remaining
            while seat.valid and (now_s := seat.remaining) <= before_s:
                before_s = now_s
                time.sleep(0.1)
        seat.ensure()
    if kind == "offline":
        client.return_offline(kind)
    elif kind == "activation":
        client.deactivate(kind)
    return seat.license_model


def print_row(create=create_client, wait=Future.result):
    """Print what happens with each kind of seat, as JSON."""
    row = {}
    for kind in KINDS:
        try:
            with create(kind) as client:
                row[kind] = use_seat(client, kind, wait)
        except ClientError as error:
            row[kind] = f"{error.code}: {error}"
        except Exception as error:  # noqa: BLE001  # The other cells are still of interest.
            row[kind] = repr(error)
    print(json.dumps(row), flush=True)
