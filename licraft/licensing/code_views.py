"""A license file's codes as people see them."""

from collections import defaultdict
from dataclasses import replace
from datetime import date, timedelta

from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.core.state_version import LATEST_STATE_VERSION
from licraft.licensing.codes import code_view
from licraft.schema.licenses import CodeView


def list_code_views(
    file: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> list[CodeView]:
    """Return each code with its status. One that is replaced before it can start is superseded."""
    features = defaultdict[str, list[LicenseCode]](list)
    for code in file.codes:
        features[code.feature].append(code)
    replaced = {(code.feature, id) for code in file.codes for id in code.replaces or ()}

    def is_ever_valid(code: LicenseCode) -> bool:
        own = replace(file, codes=tuple(features[code.feature]))
        place = own.codes.index(code)
        first = code.starts or today
        ends = {c.expires for c in own.codes if c.expires and first <= c.expires < date.max}
        return any(
            license_code_statuses(own, pool, day, pool_key, state_version)[place]
            is CodeStatus.VALID
            for day in (first, *(end + timedelta(days=1) for end in ends))
        )

    statuses = license_code_statuses(file, pool, today, pool_key, state_version)
    views = []
    for code, status in zip(file.codes, statuses, strict=True):
        is_doubtful = status is CodeStatus.NOT_STARTED and (code.feature, code.id) in replaced
        is_replaced = is_doubtful and not is_ever_valid(code)
        views.append(code_view(code, CodeStatus.SUPERSEDED if is_replaced else status))
    return views
