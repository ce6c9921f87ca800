"""License codes in the first release's format, which does not say which codes a code replaces."""

import json
from base64 import urlsafe_b64encode
from typing import Any

from licraft.licensing.keys import VendorPrivateKey

_FIELDS = ("version", "starts", "expires", "pool")


def old_code(key: VendorPrivateKey, *, feature: str, count: int, id: str, **more: Any) -> str:
    """A signed license code without the option `replaces`."""
    payload = {
        "vendor": key.public.fingerprint,
        "id": id,
        "feature": feature,
        "count": count,
        "options": {},
        **{name: str(more[name]) if more.get(name) else None for name in _FIELDS},
    }
    body = json.dumps(payload, separators=(",", ":"), sort_keys=True).encode()
    signed = f"LIC1.{_text(body)}"
    return f"{signed}.{_text(key.sign(signed.encode()))}"


def _text(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
