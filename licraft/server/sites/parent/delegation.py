"""The parent's permission for a site's key to sign license proofs (`Proof.site`)."""

from base64 import urlsafe_b64encode
from collections.abc import Sequence
from datetime import UTC, date, datetime

import msgspec

from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.server.consensus.pool_key import PoolKey, is_signed_by
from licraft.util.base64url import decode_base64url

_PREFIX = "SITE1."
_MAX_NAMES = 20
"""Every license proof at a site carries the delegation, so it lists no more features than this."""


class _Delegation(msgspec.Struct, omit_defaults=True):
    """Without `features`, it covers all features."""

    key: str
    expires: date
    features: list[str] | None = None


def sign_delegation(
    parent: PoolKey, key: str, names: Sequence[str], previous: str, now_s: int, length_s: int
) -> str:
    """Let `key` sign proofs for the features and products `names`, until the lease's last day.

    The result also covers whatever the site's `previous` delegation does. Running programs keep
    seats that the parent no longer offers, and each of their heartbeats needs a proof.
    """
    features = list(names) if len(names) <= _MAX_NAMES else None
    old = _decode(previous)
    if features is not None and old and old.key == key and old.expires >= _day_of(now_s):
        both = None if old.features is None else sorted({*features, *old.features})
        text, _, signature = previous.rpartition(".")
        if both != features and is_signed_by(parent.public, text.encode(), signature):
            features = both if both is not None and len(both) <= _MAX_NAMES else None
    content = msgspec.json.encode(_Delegation(key, _day_of(now_s + length_s), features))
    signed = _PREFIX + urlsafe_b64encode(content).rstrip(b"=").decode()
    return f"{signed}.{parent.sign(signed.encode())}"


def _decode(text: str) -> _Delegation | None:
    if not text.startswith(_PREFIX):
        return None
    try:
        return msgspec.json.decode(decode_base64url(text.split(".")[1]), type=_Delegation)
    except ValueError, RecursionError, msgspec.DecodeError:
        return None


def _day_of(time_s: int) -> date:
    return datetime.fromtimestamp(min(time_s, MAX_TIMESTAMP_S), UTC).date()
