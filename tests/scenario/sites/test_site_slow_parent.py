"""A site does not stay with a server of its parent that answers slowly."""

import asyncio

import pytest
from support.virtual.sites import Company, ask

from licraft.schema.checkouts import Authorization


@pytest.mark.gate
async def test_a_site_moves_on_from_a_slow_server():
    async with Company() as company:
        lyon = await company.add_site()
        link, servers = lyon.parent_link, []
        deliver = link.deliver

        async def deliver_slowly_to_the_first(name, path, body):
            servers.append(name)
            await asyncio.sleep(8.0 if name == servers[0] else 0.0)
            return await deliver(name, path, body)

        link.deliver = deliver_slowly_to_the_first
        await lyon.advance(60.0)
        assert isinstance(await ask(lyon, 5), Authorization)
