"""The license codes of two vendors that `license_machine` puts into files."""

from datetime import timedelta
from functools import partial

from hypothesis import strategies as st
from license_oracle import Code, File, Share
from support.samples.old_codes import old_code
from support.state.pools import CAD, CAM, TODAY

from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate

KEYS = {"vendor": generate(), "stranger": generate()}
CODES = (
    Code("ten", "1", CAD, 10),
    Code("eleven, by the same id", "1", CAD, 11),
    Code("old", "2", CAD, 5, version="2025"),
    Code("new for three days", "3", CAD, 7, version="2026.2", expires=3),
    Code("newest", "4", CAD, 4, version="2026.10"),
    Code("until tomorrow", "5", CAD, 6, expires=1),
    Code("as new in two days", "6", CAD, 3, version="2026.2", starts=2),
    Code("elsewhere", "7", CAD, 3, pool="other"),
    Code("today", "8", CAM, 2, expires=0),
    Code("cam", "9", CAM, 8),
    Code("in three days", "10", CAM, 1, starts=3, expires=4),
    Code("by a stranger", "11", CAM, 9, signer="stranger"),
    Code("cad by the stranger", "1", CAD, 2, signer="stranger"),
    Code("mill by the stranger", "15", "mill", 6, signer="stranger", replaces=()),
    Code("beside the others", "12", CAD, 2, version="2026.2", replaces=()),
    Code("an upgrade", "13", CAD, 3, version="2026.10", replaces=("1", "2", "5", "12"), expires=3),
    Code("an upgrade of that", "14", CAD, 1, replaces=("13",)),
)
WRITTEN = {
    code.name: (old_code if code.replaces is None else partial(make_code, replaces=code.replaces))(
        KEYS[code.signer],
        id=code.id,
        feature=code.feature,
        count=code.count,
        version=code.version,
        starts=None if code.starts is None else TODAY + timedelta(days=code.starts),
        expires=None if code.expires is None else TODAY + timedelta(days=code.expires),
        pool=code.pool,
    )
    for code in CODES
}
# The distributions total fewer seats than any code has, so each fits every code.
some_shares: st.SearchStrategy[Share] = st.sampled_from(
    [None, None, None, (("alpha", 1),), (("gamma", 0), ("beta", 1)), (("gamma", 1),)]
)
some_rows = st.lists(
    st.tuples(st.sampled_from(CODES), some_shares),
    min_size=1,
    max_size=5,
    unique_by=lambda row: row[0].id,
).map(tuple)
of_one_vendor = some_rows.map(
    lambda rows: tuple(row for row in rows if row[0].signer == rows[0][0].signer)
)


def written(file: File) -> str:
    """A license file as a vendor's system writes it."""
    lines = [f"pool: {file.pool or 'null'}", f"sequence: {file.sequence}", "codes:"]
    for code, share in file.rows:
        lines.append(f"  - code: {WRITTEN[code.name]}")
        if share is not None:
            lines.append("    distribution: " + "^".join(f"{n}:{seats}" for n, seats in share))
    return "\n".join(lines) + "\n"
