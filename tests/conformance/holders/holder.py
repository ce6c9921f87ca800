"""Hold two seats and work, until the file STOP is there: holder.py FEATURE KEY WAIT_S STOP.

Each language has this program, with the same lines of output. KEY is `any` for no proofs. A feature
that is called `dialog...` has a warning that is never closed. FEATURE may be followed by
alternatives, as in `sim/cad`. HOLDER_LICENSE is the `license` setting. Status 2: refused; 3: lost.
"""

import json
import logging
import os
import sys
import threading

from licraft.client import Client, ClientError, machine_id

features, key, wait_s, stop = sys.argv[1:]
feature, *alternatives = features.split("/")
lost = threading.Event()
ca_handler = logging.StreamHandler(sys.stdout)
ca_handler.setFormatter(logging.Formatter("ca expiring %(message)s"))
logging.getLogger("licraft.client.ca").addHandler(ca_handler)


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def warn(seat, left_s):
    say("warning", int(left_s * 1000))
    if feature.startswith("dialog"):
        threading.Event().wait()


def end(seat):
    say("lost", "lost", seat.lost_reason)
    lost.set()


say("machine", machine_id())
settings = {"app": "Zeichnung \u00e4\u20ac", "license": os.environ.get("HOLDER_LICENSE")}
with Client(vendor_key=None if key == "any" else key, **settings) as client:
    try:
        seat = client.checkout(
            feature,
            alternatives=alternatives,
            count=2,
            wait=float(wait_s),
            version="1.5",
            on_waiting=lambda place, usual_s: say("queued", place),
            on_suspended=warn,
            on_resumed=lambda seat: say("resumed"),
            on_asked=lambda seat, by, note: say("asked", by, note),
            on_lost=end,
        )
    except ClientError as why:
        say("refused", why.code, why)
        sys.exit(2)
    say("granted", seat.id, json.dumps(dict(seat.options)))
    say("feature", seat.feature)
    say("model", seat.license_model)
    if seat.paid:
        say("paid", seat.paid.count, seat.paid.feature)
    seat.used()
    while not os.path.exists(stop):
        if seat.valid:
            say("working", seat.server, int(seat.remaining * 1000))
        if lost.wait(0.1):
            os._exit(3)  # Closing the client would wait for the dialog.
