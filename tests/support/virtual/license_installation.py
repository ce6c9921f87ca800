"""Installs license files and adds license codes in a pool that runs in virtual time."""

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.licenses import CodeRequest, Installed
from licraft.testing import InProcessPool


def a_pool(servers=1, **options):
    return InProcessPool(servers, wall_believed_after_s=0.0, **options)


def file_of(pool, *codes):
    pool.sequence += 1
    read = [read_code(make_code(pool.key, **terms), ()) for terms in codes]
    return write_license_file(None, pool.sequence, read)


async def install(pool, *codes):
    await pool.until(pool.serving)
    text = file_of(pool, *codes)
    answer = await pool.server("alpha").admin.change_handlers.install_license(text, force=True)
    assert isinstance(answer, Installed), answer
    await pool.advance(2.0)


async def add(pool, terms, **settings):
    request = CodeRequest(make_code(pool.key, **terms), **settings)
    return await pool.server("alpha").admin.change_handlers.add_license_code(request)
