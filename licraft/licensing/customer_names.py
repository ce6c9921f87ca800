"""The names and email addresses of a vendor's customers."""

import re

from licraft.errors import LicenseError
from licraft.licensing.quoting import shown
from licraft.util.text_input import normalize_nfc

MAX_CUSTOMER_CHARS = 200
_EMAIL = re.compile(r"[^\s@<>,;]+@[^\s@<>,;]+")


def make_customer_key(customer: str) -> str:
    """Return the form of a name that ignores case, spacing and Unicode normalization."""
    return " ".join(normalize_nfc(customer).casefold().split())


def validate_customer_name(name: str) -> str:
    """Validate a customer's name, and return it with whitespace and Unicode normalized."""
    name = " ".join(normalize_nfc(name).split())
    if not name.isprintable() or not 1 <= len(name) <= MAX_CUSTOMER_CHARS:
        raise LicenseError(
            f"the customer is {shown(name)}; expected 1 to {MAX_CUSTOMER_CHARS} printable"
            " characters"
        )
    return name


def validate_email(text: str) -> str:
    """Validate one or more email addresses, and return them separated by commas."""
    addresses = re.split(r"[\s,;]+", text.strip())
    if not text.isprintable() or not all(map(_EMAIL.fullmatch, addresses)):
        raise LicenseError(f"`email` is {shown(text)}; expected an address such as ann@example.com")
    return ", ".join(addresses)
