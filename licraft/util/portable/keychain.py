"""The CAs that the user or an administrator has added to a Mac, which OpenSSL does not see.

They are exported with macOS's `security` command. The Security framework could verify servers
itself, but it is not safe after `fork`, and rules out TLS session resumption.
"""

from __future__ import annotations

import hashlib
import plistlib
import re
import ssl
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

_SECURITY = "/usr/bin/security"
_TIMEOUT_S = 5.0
_CERTIFICATE = re.compile(f"{ssl.PEM_HEADER}[^-]+{ssl.PEM_FOOTER}")
_TRUST_ROOT = 1
_TRUST_AS_ROOT = 2
_DENY = 3
_RESTRICTIONS = {
    "kSecTrustSettingsApplication",
    "kSecTrustSettingsKeyUsage",
    "kSecTrustSettingsPolicyString",
}
_ANY_KEY_USAGE = ("kSecTrustSettingsKeyUsage", -1), ("kSecTrustSettingsKeyUsage", 0xFFFFFFFF)


def read_keychain_cas() -> list[str]:
    """Return the PEM of each certificate that is trusted for all TLS servers.

    Being in a keychain is not enough. The user's trust settings override the administrator's.
    """
    with suppress(OSError, ValueError, subprocess.SubprocessError):
        trust = {**_read_trust("-d"), **_read_trust()}
        if any(trust.values()):
            found = _CERTIFICATE.findall(_run_security("find-certificate", "-a", "-p"))
            return [pem for pem in found if trust.get(_fingerprint(pem))]
    return []


def _read_trust(*domain: str) -> dict[str, bool]:
    """Return whether certificates are trusted or denied, by fingerprint."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "trust.plist")
        _run_security("trust-settings-export", *domain, str(path))
        if not path.exists():  # The domain has no trust settings.
            return {}
        entries = plistlib.loads(path.read_bytes()).get("trustList", {})
    decisions = {key: _decide(entry.get("trustSettings")) for key, entry in entries.items()}
    return {key: decision for key, decision in decisions.items() if decision is not None}


def _decide(settings: list[Mapping[str, Any]] | None) -> bool | None:
    """Apply the rules of `SecTrustSettingsCopyTrustSettings`. None means no decision for TLS."""
    if not settings:
        return True
    for setting in settings:
        policy = "" if "kSecTrustSettingsPolicy" in setting else "sslServer"
        if setting.get("kSecTrustSettingsPolicyName", policy) != "sslServer":
            continue
        result = setting.get("kSecTrustSettingsResult", _TRUST_ROOT)
        if result == _DENY:
            return False
        limits = {key for key, value in setting.items() if (key, value) not in _ANY_KEY_USAGE}
        if result in (_TRUST_ROOT, _TRUST_AS_ROOT) and limits.isdisjoint(_RESTRICTIONS):
            return True
    return None


def _fingerprint(pem: str) -> str:
    return hashlib.sha1(ssl.PEM_cert_to_DER_cert(pem), usedforsecurity=False).hexdigest().upper()


def _run_security(*arguments: str) -> str:
    done = subprocess.run(
        [_SECURITY, *arguments], stdin=subprocess.DEVNULL, capture_output=True, timeout=_TIMEOUT_S
    )
    return done.stdout.decode(errors="replace")
