"""Construction of a server's LDAP directory from its `ldap` settings."""

import logging

from licraft.config.settings import LdapSettings
from licraft.errors import SettingsError
from licraft.system.ldap.directory import LdapDirectory

log = logging.getLogger(__name__)


def build_usable_directory(
    settings: LdapSettings | None, *, require_files: bool = True
) -> LdapDirectory | None:
    """Return the configured directory, if any, without connecting to it.

    Raises SettingsError if this machine cannot use it. Without `require_files`, an unusable file
    is only logged: it may appear later, and each synchronization reads it again.
    """
    if settings is None:
        return None
    directory = LdapDirectory(
        tuple(settings.urls),
        settings.base,
        settings.bind_dn or "",
        str(settings.password_file or ""),
        str(settings.ca_file or ""),
        settings.starttls,
        settings.user_attribute or "",
        settings.interval_s,
        settings.timeout_s,
    )
    directory.check_library()
    try:
        directory.check_files()
    except SettingsError as error:
        if require_files:
            raise
        log.warning("%s; this server cannot read LDAP groups until this is fixed", error)
    return directory
