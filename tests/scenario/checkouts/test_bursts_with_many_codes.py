"""The requests of a burst share the work of counting the codes that earlier ones wait for."""

import asyncio
from datetime import timedelta
from unittest.mock import patch

from licraft.core.licenses.license_terms import TermsDemand
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool

VERSIONS = 20
REQUESTS = 100


async def test_a_request_does_not_count_the_codes_again_for_each_version_ahead_of_it():
    async with InProcessPool(3) as pool:
        server = pool.server("alpha")
        codes = [
            make_code(
                pool.key,
                feature="cad",
                count=3,
                pool_key=server.state.pool_key,
                expires=server.state.pool_day + timedelta(days=100 + order),
                version=f"{1 + order % VERSIONS}",
            )
            for order in range(2 * VERSIONS)
        ]
        read = [read_code(code, [pool.key.public]) for code in codes]
        await server.admin.change_handlers.install_license(write_license_file(None, 1, read))
        await pool.advance(3)

        async def check_out(number):
            request = CheckoutRequest(
                "cad",
                wait=20,
                version=f"{1 + number % VERSIONS}",
                client=ClientInfo(id=f"run{number}", user=f"user{number}"),
                nonce=f"4.random.{pool.key.public.fingerprint}",
            )
            return (await pool.checkout("beta", request))[0]

        with patch.object(
            TermsDemand, "limits", autospec=True, side_effect=TermsDemand.limits
        ) as count_codes:
            statuses = await asyncio.gather(*map(check_out, range(REQUESTS)))

        assert statuses == [201] * REQUESTS
        assert count_codes.call_count < VERSIONS * REQUESTS
