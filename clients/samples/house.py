"""An application that runs unchanged under every license model: docs/sell/license-models.rst."""

import sys

from licraft.client import Client, ClientError

VENDOR_KEY = "vendor/vendor.pub"  # In a real application, embed the text of this file.

try:
    with Client(vendor_key=VENDOR_KEY) as client, client.checkout("cad", grace=3600) as seat:
        print("license:", seat.license_model)
        if seat.expires:
            print("last day:", seat.expires)
        if seat.paid:
            print("paid:", seat.paid.count, seat.paid.feature)
        for part in ["walls", "roof", "door"]:
            seat.wait_until_valid()  # Pauses after sleep and during an outage.
            print(part)
except ClientError as error:
    sys.exit(f"cannot run: {error}")
