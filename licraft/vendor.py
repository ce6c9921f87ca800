"""Public API with which software vendors create license codes and license files.

`licraft vendor` offers the same functions on the command line, and `licraft.licensing` implements
them. First, generate a key pair once:

>>> from pathlib import Path
>>> from licraft.vendor import write_keys
>>> key = write_keys(Path("keys"), passphrase="correct horse battery staple")

Keep `keys/vendor.key` private, and install `keys/vendor.pub` on every license server. Then create a
license code for each sale:

>>> from datetime import date
>>> from licraft.vendor import load_private_key, make_code, read_code, write_license_file
>>> key = load_private_key(Path("keys/vendor.key"), "correct horse battery staple")
>>> cad = make_code(key, feature="cad", count=100, expires=date(2027, 12, 31), pool="acme")
>>> sim = make_code(key, feature="sim", count=5, id="order-4711-2", options={"module": "flow"})

A price code sells a product for seats of another feature, its units:

>>> flow = make_code(key, feature="flow", paid_with="cad", price="1:5,4:8", level="user,host")
>>> read_code(flow, [key.public]).price.units_for(3)
8

Other license models need no `count`. An application reads a trial or node-locked code itself:

>>> trial = make_code(key, feature="cad", trial_days=14)
>>> read_code(trial, [key.public]).is_local
True

A license code is one line of text that can be sent by email. A license file contains several codes
and a sequence number, which must increase with each new file for a pool:

>>> text = write_license_file("acme", 1, [read_code(code, [key.public]) for code in (cad, sim)])

To parse and verify codes and files that customers send back, use `read_code` and
`read_license_file`. A LicenseError describes the problem in one line:

>>> from licraft.vendor import LicenseError, load_public_key, read_license_file
>>> public = load_public_key(Path("keys/vendor.pub"))
>>> code = read_code(f"> {cad[:70]}\\n> {cad[70:]}", [public])
>>> code.trusted, code.feature, code.count, str(code.expires)
(True, 'cad', 100, '2027-12-31')
>>> try:
...     read_license_file(text.replace("sequence: 1", "sequence: one"), [public], pool="acme")
... except LicenseError as fault:
...     print(str(fault).partition(";")[0])
line 2: `sequence` is 'one'

`sign_payload` creates a code from a JSON object. Both `make_code` and `sign_payload` reject options
that no server can parse. They issue a `LicenseWarning`, but still create the code, if it has
already expired or an option looks mistyped. They know nothing about the codes in `replaces`, so
with that argument, give all terms. `expires` is then required, even if it is None in `make_code`.

A `Register` records each sale in a CSV file, and creates renewals and upgrades:

>>> from licraft.vendor import Register
>>> register = Register("sales.csv")
>>> terms = {"feature": "cad", "count": 5, "expires": "2099-12-31"}
>>> pool_key = "O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"  # from the customer's license request
>>> sale = register.sell(key, "Acme", id="order-9", pool_key=pool_key, **terms)
>>> renewal = register.renew(key, "order-9", expires="365d")
>>> renewal.customer, str(renewal.code.starts), renewal.code.replaces
('Acme', '2100-01-01', ('order-9',))

It also moves a sale to another pool, and cancels one. Send the customer the codes that it returns:

>>> moved = register.move_to_pool(key, pool_key[::-1], old="order-9")
>>> [str(sale.code.expires) for sale in moved]
['2099-12-31', '2100-12-31']
>>> "order-9" in [sale.code.cancels for sale in register.cancel(key, "order-9")]
True
"""

import warnings
from collections.abc import Callable
from datetime import UTC, datetime
from functools import wraps

from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.errors import LicenseError
from licraft.licensing import codes
from licraft.licensing.codes import read_code
from licraft.licensing.keys import (
    VendorPrivateKey,
    VendorPublicKey,
    load_private_key,
    load_public_key,
    write_keys,
)
from licraft.licensing.license_file import (
    parse_license_file,
    read_license_file,
    write_license_file,
)
from licraft.licensing.lint import LicenseWarning, lint_license_code
from licraft.licensing.sale import Sale
from licraft.licensing.sales_register import Register

__all__ = [
    "LicenseCode",
    "LicenseError",
    "LicenseFile",
    "LicenseWarning",
    "Register",
    "Sale",
    "VendorPrivateKey",
    "VendorPublicKey",
    "load_private_key",
    "load_public_key",
    "make_code",
    "parse_license_file",
    "read_code",
    "read_license_file",
    "sign_payload",
    "write_keys",
    "write_license_file",
]


def _wrap_with_license_warnings[**Terms](make: Callable[Terms, str]) -> Callable[Terms, str]:
    """Wrap a function that creates license codes, so that it warns about likely mistakes."""

    @wraps(make)
    def made(*arguments: Terms.args, **terms: Terms.kwargs) -> str:
        if terms.get("replaces") and "expires" not in terms:
            raise LicenseError(codes.UNKNOWN_TERMS_ERROR)
        text = make(*arguments, **terms)
        code = read_code(text, ())
        for doubt in lint_license_code(code, datetime.now(UTC).date()):
            warnings.warn(f"{code.id}: {doubt}", LicenseWarning, stacklevel=2)
        return text

    return made


make_code = _wrap_with_license_warnings(codes.make_code)
sign_payload = _wrap_with_license_warnings(codes.sign_payload)
