"""The meaning of an LDAP server's result codes, and what an administrator can do about them."""

import re
from dataclasses import dataclass

from licraft.util.text_input import to_safe_line

_INVALID_CREDENTIALS = 49
_MAX_DIAGNOSTIC_CHARS = 160
_NEEDS_ACCOUNT = "the directory may require a login, so check `ldap.bind_dn`"
_NEEDS_TLS = "the directory requires TLS, so use an `ldaps://` URL or `ldap.starttls`"
_HINTS = {
    1: _NEEDS_ACCOUNT,
    3: "raise the directory's time limit for `ldap.bind_dn`",
    4: "raise the directory's size limit for paged searches by `ldap.bind_dn`",
    8: _NEEDS_TLS,
    10: "referrals are not followed, so check `ldap.base`",
    13: _NEEDS_TLS,
    32: "check `ldap.base`, and that `ldap.bind_dn` may read it",
    48: _NEEDS_ACCOUNT,
    _INVALID_CREDENTIALS: "check `ldap.bind_dn` and `ldap.password_file`",
    50: "allow `ldap.bind_dn` to read groups and users",
}
_ACCOUNT_PROBLEMS = {
    "530": "the account may not log in at this time of day",
    "531": "the account may not log in from this computer",
    "532": "the account's password has expired",
    "533": "the account is disabled",
    "701": "the account has expired",
    "773": "the account's password must be changed first",
    "775": "the account is locked, so unlock it in the directory",
}
"""Active Directory's reasons for `invalidCredentials` that do not count as a wrong password."""
_REASON = re.compile(r"\bdata ([0-9a-f]+)\b")


@dataclass(frozen=True, slots=True)
class LdapResult:
    """The result of an operation that failed (RFC 4511, 4.1.9)."""

    code: int
    name: str
    diagnostic: str

    @property
    def rejects_account(self) -> bool:
        """Whether the login was refused, as it would be at the directory's other servers."""
        return self.code == _INVALID_CREDENTIALS

    @property
    def rejects_password(self) -> bool:
        """Whether repeating the login could lock the account."""
        return self.rejects_account and not self._account_problem

    @property
    def _account_problem(self) -> str:
        reason = _REASON.search(self.diagnostic) if self.rejects_account else None
        return _ACCOUNT_PROBLEMS.get(reason[1], "") if reason else ""

    def describe(self) -> str:
        """Return the result's name, the server's own words, and advice."""
        said = to_safe_line(self.diagnostic.strip("\0 \n")[:_MAX_DIAGNOSTIC_CHARS])
        hint = self._account_problem or _HINTS.get(self.code)
        return self.name + (f" ({said})" if said else "") + (f": {hint}" if hint else "")
