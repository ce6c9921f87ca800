"""Today's client checks options and moves to a renewal code on the previous release's servers."""

from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest
from support.real.processes import wait_for

from licraft.client import Client, NotLicensed
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, public_text
from licraft.licensing.license_file import write_license_file
from released.upgrade_fixtures import PATIENCE_S
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.soak

PRO = {"edition": "pro"}


def test_holder_of_the_only_seat_moves_to_a_renewal_code(python, pool):
    vendor, now = generate(), datetime.now(UTC)
    (pool.directory / "vendor.pub").write_text(public_text(vendor.public))
    first = read_code(make_code(vendor, feature="cad", count=1), [vendor.public])
    (pool.directory / "alpha.lic").write_text(write_license_file(None, 1, [first]))
    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    pool_key = pool.get("alpha", "/v1/pool")["pool_key"]

    def install(sequence, days):
        last_day = now.date() + timedelta(days=days)
        code = make_code(
            vendor, feature="cad", count=1, expires=last_day, pool_key=pool_key, options=PRO
        )
        text = write_license_file(None, sequence, [read_code(code, [vendor.public])])
        assert pool.ask("alpha", "PUT", "/v1/license", content=text.encode()).status == 200
        pool.wait_everywhere(
            lambda name: pool.get(name, "/v1/license")["sequence"] == sequence, 20, "installed"
        )
        return str(last_day)

    install(2, days=2)
    urls = [*pool.urls.values()]
    with Client(urls, pool.client) as client, pytest.raises(NotLicensed, match="edition=basic"):
        client.checkout("cad", wait=30, options={"edition": "basic"})
    with (
        Client(urls, pool.client, vendor_key=public_text(vendor.public), project="p") as client,
        client.checkout("cad", wait=30, options=PRO) as seat,
        patch("licraft.client.proofs.license_terms.datetime") as calendar,
    ):
        calendar.now.return_value = now
        renewed_until = install(3, days=500)
        calendar.now.return_value = now + timedelta(days=400)
        wait_for(lambda: seat.lost or seat.expires == renewed_until, PATIENCE_S, "a new proof")
        assert seat.valid, seat.lost_detail
        valid_until = seat._checkout.valid_until
        wait_for(
            lambda: seat.lost or seat._checkout.valid_until > valid_until, PATIENCE_S, "renewed"
        )
        assert seat.valid, seat.lost_detail
        assert pool.checkout("alpha").status == 409
        assert seat.checkin()
