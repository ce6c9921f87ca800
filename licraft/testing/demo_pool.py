"""License changes for the pool of `licraft demo`, which the pytest fixtures run."""

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from licraft.client import Client
from licraft.licensing.codes import make_code
from licraft.licensing.keys import PRIVATE_NAME, load_private_key
from licraft.testing.price_codes import PriceCode


def add_price_codes(urls: Sequence[str], vendor_key: str, prices: Sequence[PriceCode]) -> None:
    """Sign and install price codes. The demo keeps its private key next to `vendor_key`."""
    key = load_private_key(Path(vendor_key).with_name(PRIVATE_NAME))
    with Client(urls, proxy="") as client:
        pool_key = client.pool().pool_key
        for price in prices:
            client.add_code(make_code(key, pool_key=pool_key, **asdict(price)))
