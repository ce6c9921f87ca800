"""The client's methods for the policy, LDAP groups and administrators."""

from __future__ import annotations

import re
from collections.abc import (
    Iterable,
)

from licraft.client.admin.base import (
    AsyncMethodsBase,
    MethodsBase,
    build_path,
    make_blocking,
    with_log_index,
)
from licraft.schema.administrators import (
    AdministratorList,
    AdministratorRequest,
    AdministratorToken,
    AdministratorView,
)
from licraft.schema.ldap_groups import LdapGroupList, LdapMemberList, LdapSyncRequest
from licraft.schema.policies import (
    PolicyDocument,
    PolicyHistory,
    PolicyInstalled,
    PolicyPreview,
    PolicyRequest,
    PolicyRollbackRequest,
    PolicyVersion,
    ReservationList,
    RuleList,
    RuleView,
)

_LDAP_KEY = re.compile(r"""(?m)^(?![ \t]*#).*\bldap["']?[ \t]*:""")
"""Finds an LDAP group in a policy. Clients do not have the policy parser."""


class AsyncAccessMethods(AsyncMethodsBase):
    """The methods of `AsyncClient` for the policy, LDAP groups and administrators."""

    async def policy(self, index: int = 0) -> PolicyDocument:
        """Return the installed policy (the feature access rules). Its `number` is 0 if there is
        none.
        """
        return await self._send_request("GET", with_log_index("/v1/policy", index), PolicyDocument)

    async def rules(self, feature: str) -> RuleList:
        """Return the policy rules that apply to a feature, and the seats that they reserve.

        The result has the first 100 rules. Each has its `line` number, its `text`, the checked-out
        seats that count toward it (`held`), and the unused seats that it reserves (`idle`).
        """
        return await self._send_request("GET", build_path("features", feature, "rules"), RuleList)

    async def reservations(self) -> dict[str, list[RuleView]]:
        """Return the policy rules that have idle reserved seats, by feature."""
        return (await self._send_request("GET", "/v1/reservations", ReservationList)).features

    async def install_policy(self, text: str, *, anyway: bool = False) -> PolicyInstalled:
        """Install a policy on the pool.

        Set `anyway` to install it despite warnings about likely mistakes. Raises InvalidRequest,
        which names the offending line.
        """
        request = PolicyRequest(text, anyway)
        is_slow = bool(_LDAP_KEY.search(text))
        return await self._send_mutating_request(
            "PUT", "/v1/policy", PolicyInstalled, request, is_slow=is_slow
        )

    async def preview_policy(self, text: str) -> PolicyPreview:
        """Return a policy's likely mistakes, and the current holders that each rule would deny."""
        request = PolicyRequest(text)
        is_slow = bool(_LDAP_KEY.search(text))
        return await self._send_mutating_request(
            "POST", "/v1/policy/preview", PolicyPreview, request, is_slow=is_slow
        )

    async def policy_history(self) -> list[PolicyVersion]:
        """List the installed and the earlier policies, newest first. Requires the admin token."""
        return (await self._send_request("GET", "/v1/policy/history", PolicyHistory)).policies

    async def past_policy(self, number: int) -> PolicyDocument:
        """Return a policy from `policy_history`. Raises Denied if the pool does not have it."""
        path = build_path("policy", "history", str(number))
        return await self._send_request("GET", path, PolicyDocument)

    async def roll_back_policy(self, to: int, *, anyway: bool = False) -> PolicyInstalled:
        """Install the earlier policy `to` again, under the next number. See `install_policy`."""
        request = PolicyRollbackRequest(to, anyway)
        return await self._send_mutating_request(
            "POST", "/v1/policy/rollback", PolicyInstalled, request, is_slow=True
        )

    async def ldap_groups(self) -> LdapGroupList:
        """Return the policy's LDAP groups, with their sizes and last synchronization."""
        return await self._send_request("GET", "/v1/policy/groups", LdapGroupList)

    async def ldap_members(self) -> dict[str, list[str]]:
        """Return the user names in each LDAP group of the policy. Requires the admin token."""
        found = await self._send_request("GET", "/v1/policy/groups/members", LdapMemberList)
        return found.members

    async def sync_ldap_groups(
        self, *, accept: Iterable[str] = (), retry_password: bool = False
    ) -> LdapGroupList:
        """Synchronize the policy's LDAP groups now.

        `accept` names the groups whose removals are applied even if they look suspicious.
        `retry_password` sends a password that the directory has rejected once more. Raises
        InvalidRequest if the directory cannot be read.

        The timeout is 60 times `read_timeout_s`, as it is for previewing or installing a policy
        that has LDAP groups.
        """
        groups = [accept] if isinstance(accept, str) else list(accept)
        request = LdapSyncRequest(groups, retry_password)
        return await self._send_mutating_request(
            "POST", "/v1/policy/groups/sync", LdapGroupList, request, is_slow=True
        )

    async def administrators(self) -> list[AdministratorView]:
        """List the administrators who have personal access tokens."""
        return (
            await self._send_request("GET", "/v1/administrators", AdministratorList)
        ).administrators

    async def add_administrator(
        self, name: str, role: str, *, expires_in: float | None = None
    ) -> AdministratorToken:
        """Create a personal access token, which is valid for `expires_in` seconds if that is given.

        `role` is `helpdesk`, `reads` for read-only access, or `administers` to allow every change.
        """
        request = AdministratorRequest(name, role, expires_in)
        return await self._send_mutating_request(
            "POST", "/v1/administrators", AdministratorToken, request
        )

    async def remove_administrator(self, name: str) -> None:
        """Revoke an administrator's personal access token."""
        await self._send_mutating_request("DELETE", build_path("administrators", name), type(None))


class AccessMethods(MethodsBase):
    """The blocking versions of `AsyncAccessMethods`."""

    policy = make_blocking(AsyncAccessMethods.policy)
    rules = make_blocking(AsyncAccessMethods.rules)
    reservations = make_blocking(AsyncAccessMethods.reservations)
    install_policy = make_blocking(AsyncAccessMethods.install_policy)
    preview_policy = make_blocking(AsyncAccessMethods.preview_policy)
    policy_history = make_blocking(AsyncAccessMethods.policy_history)
    past_policy = make_blocking(AsyncAccessMethods.past_policy)
    roll_back_policy = make_blocking(AsyncAccessMethods.roll_back_policy)
    ldap_groups = make_blocking(AsyncAccessMethods.ldap_groups)
    ldap_members = make_blocking(AsyncAccessMethods.ldap_members)
    sync_ldap_groups = make_blocking(AsyncAccessMethods.sync_ldap_groups)
    administrators = make_blocking(AsyncAccessMethods.administrators)
    add_administrator = make_blocking(AsyncAccessMethods.add_administrator)
    remove_administrator = make_blocking(AsyncAccessMethods.remove_administrator)
