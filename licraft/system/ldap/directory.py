"""The connection settings of an LDAP directory, and the worker process that reads from it."""

import asyncio
import hmac
import ssl
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import msgspec

from licraft.errors import SettingsError, TextError
from licraft.system.ldap.messages import READ_TIMEOUT_S, DirectoryReading, GroupQuery
from licraft.util.outgoing_tls import create_outgoing_context
from licraft.util.python_process import python_command
from licraft.util.text_input import read_pem, read_text

_WORKER = python_command("licraft.system.ldap.worker", "-P")
_DIGEST_BYTES = 3
"""Enough to notice a new password, and too little to confirm a guess of the old one."""


class LdapDirectory(msgspec.Struct, frozen=True):
    """A directory, as the `ldap` section of the configuration describes it.

    The files are read for each synchronization, so a new password or CA needs no reload.
    """

    urls: tuple[str, ...]
    base: str
    bind_dn: str = ""
    password_file: str = ""
    ca_file: str = ""
    starttls: bool = True
    user_attribute: str = ""
    interval_s: float = 900.0
    timeout_s: float = 10.0

    def check_library(self) -> None:
        """Raise SettingsError if the library is missing."""
        if find_spec("ldap3") is None:
            problem = (
                "requires the ldap3 library, which is not installed: install licraft with its "
                "`ldap` extra, `licraft[ldap]`"
            )
            raise SettingsError("ldap", [problem])

    def check_files(self) -> None:
        """Raise SettingsError if a file cannot be used."""
        self.read_password()
        self.create_tls_context()

    def read_password(self) -> str:
        """Return the bind password, or "" for an anonymous bind. Raises SettingsError."""
        if not self.password_file:
            return ""
        try:
            password = read_text(Path(self.password_file)).strip("\n")
        except TextError as error:  # The path is left out: it may be a pasted password.
            raise SettingsError("ldap.password_file", [error.detail]) from None
        if not password:  # Servers treat a bind without a password as anonymous (RFC 4513, 5.1.2).
            raise SettingsError("ldap.password_file", ["the file is empty"])
        return password

    async def digest_login(self, key: str) -> str:
        """Return a digest of the account and its current password, or "" if there is none."""
        try:
            password = await asyncio.to_thread(self.read_password)
        except SettingsError:
            return ""  # The worker reports it.
        login = msgspec.json.encode((self.base.lower(), self.bind_dn.lower(), password))
        return hmac.digest(key.encode(), login, "sha256")[:_DIGEST_BYTES].hex() if password else ""

    def create_tls_context(self) -> ssl.SSLContext:
        """Return a context that trusts `ca_file`, or else the system's CAs.

        Raises SettingsError.
        """
        try:
            authorities = read_pem(Path(self.ca_file)) if self.ca_file else None
            return create_outgoing_context(authorities, system_cas=not self.ca_file)
        except TextError as error:
            raise SettingsError("ldap.ca_file", [str(error)]) from None
        except ValueError, TypeError, ssl.SSLError:
            problem = f"{self.ca_file} contains no certificate in PEM format"
            raise SettingsError("ldap.ca_file", [problem]) from None

    async def read_groups(self, query: GroupQuery) -> DirectoryReading:
        """Read groups in a worker process, which is killed on timeout or cancellation."""
        pipe = asyncio.subprocess.PIPE
        try:
            worker = await asyncio.create_subprocess_exec(
                *_WORKER, stdin=pipe, stdout=pipe, start_new_session=True
            )
        except OSError as error:
            return DirectoryReading(error=f"the LDAP worker process did not start: {error}")
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                output, _ = await worker.communicate(msgspec.json.encode((self, query)))
            return msgspec.json.decode(output, type=DirectoryReading)
        except TimeoutError:
            return DirectoryReading(error=f"reading the groups took over {READ_TIMEOUT_S:g} s")
        except msgspec.DecodeError, OSError:
            return DirectoryReading(error="the LDAP worker process failed: see the server's log")
        finally:
            if worker.returncode is None:
                with suppress(ProcessLookupError):
                    worker.kill()
                await worker.wait()
