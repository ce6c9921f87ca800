"""Options that take a pool key, or the license request that contains it."""

import re
from os.path import exists

import click

from licraft.cli.common.parameters.input_files import display_path, expect_file, read_delivered_text
from licraft.errors import LicenseError
from licraft.licensing.license_requests import REQUEST_MARKER, parse_pool_request
from licraft.licensing.pool_history import PoolRequest
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.file_kinds import FileKind


def read_pool_request(value: str) -> PoolRequest:
    """Read the output of `licraft license request`, which is pasted or in a file."""
    try:
        if _is_pasted_request(value):
            return parse_pool_request(value)
        with expect_file(value, FileKind.LICENSE_REQUEST):
            text = read_delivered_text(value, MAX_LICENSE_BYTES, REQUEST_MARKER)
            return parse_pool_request(text, display_path(value))
    except LicenseError as error:
        raise click.BadParameter(str(error)) from None


def read_pool_key(value: str) -> PoolRequest:
    """Read a pool key, or a license request as in `read_pool_request`."""
    if value == "-" or exists(value) or _is_pasted_request(value):
        return read_pool_request(value)
    return PoolRequest(value.strip(), [])


def _is_pasted_request(value: str) -> bool:
    return bool(re.search(rf'{REQUEST_MARKER}[\s"=]', value)) and not exists(value)
