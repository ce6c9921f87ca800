"""Random histories of one customer's orders."""

from datetime import date

from hypothesis import strategies as st

from licraft.licensing.keys import generate

START = date(2027, 1, 1)
POOL_KEY = "A" * 43
KEY = generate()
VERSIONS = (1, 2, 3, 4)

orders = st.lists(
    st.tuples(
        st.sampled_from(["buy", "renew", "renew fewer", "upgrade", "upgrade some", "reduce"]),
        st.integers(0, 20),  # which code
        st.integers(1, 9),  # seats
        st.sampled_from([0, 0, 10, 45]),  # days that pass before the order
    ),
    min_size=1,
    max_size=7,
)


def place_order(vendor, number, kind, which, seats):
    sales = vendor.sales
    latest = [s.code for s in sales.list_sales() if not sales.find_replacement_sales(s)]
    old = latest[which % len(latest)] if latest else None
    id = f"order{number}"
    if kind == "buy" or old is None:
        vendor.sell(id, count=seats, version="1", expires="30d")
    elif kind.startswith("renew"):
        vendor.sell(id, renews=old.id, expires="30d", count=seats if "fewer" in kind else None)
    elif kind.startswith("upgrade"):
        vendor.upgrade(old.id, str(int(old.version) + 1), seats if "some" in kind else None)
    else:
        terms = {"version": old.version, "starts": old.starts, "expires": old.expires}
        vendor.sell(id, count=min(seats, old.count), replaces=old.id, **terms)
