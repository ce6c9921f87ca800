"""Steps that the tests of named users share."""

from itertools import count

from licraft.core.log.commands import AssignUser, RemoveUser
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem

_NUMBERS = count(1)


def sign(pool, key=None, feature="cad", **fields):
    key = key or pool.key
    bound = pool.server(pool.leader).state.pool_key
    return read_code(make_code(key, feature=feature, pool_key=bound, **fields), [key.public])


async def install(pool, *codes):
    pool.sequence += 1
    text = write_license_file(None, pool.sequence, codes)
    answer = await pool.server(pool.leader).admin.change_handlers.install_license(
        text, alone=True, force=True
    )
    assert not isinstance(answer, Problem), answer
    await pool.advance(1.0)


def request_for(user, feature="cad", **more):
    number = next(_NUMBERS)
    client = ClientInfo(f"run-{number}", user, "ws1")
    return CheckoutRequest(feature, id=f"request-{number}", client=client, **more)


async def assign(pool, user, feature="cad"):
    return await pool.server(pool.leader).proposer.submit(AssignUser(feature, user))


async def remove(pool, user, feature="cad"):
    return await pool.server(pool.leader).proposer.submit(RemoveUser(feature, user))
