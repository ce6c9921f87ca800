"""The table of all alert codes. `docs/reference/alerts.rst` is generated from it."""

from dataclasses import KW_ONLY, dataclass

from licraft.schema.pool import Severity, Topic


@dataclass(frozen=True)
class AlertType:
    """The properties shared by all alerts that have the same code."""

    topic: Topic
    severity: Severity
    fix: str = ""
    """A command that resolves or diagnoses the alert; `{about}` and `{PARAMETER}` are filled in."""
    identity: tuple[str, ...] = ()
    """The parameters that distinguish two alerts with the same code and subject."""
    local: bool = False
    """Whether only the server that the alert is about can determine if the alert still applies."""
    pool_wide: bool = False
    """Whether the alert covers several features or servers.

    Its subject is then just one of them, and is not part of the alert's identity.
    """
    advice: bool = False
    admin_only: bool = False
    """Whether only administrators may read the alert, because it would help an attacker."""
    _: KW_ONLY
    messages: tuple[str, ...] = ()
    """Parts of the alert's texts that a reader would search for. `...` stands for any text."""
    description: str = ""
    """What the alert means and what to do about it, for the manual."""


_RELOAD = "systemctl reload licraft"
_INSTALL = "licraft license install FILE"
_RENEW = "licraft renew"

CODES: dict[str, AlertType] = {
    # The state of a server
    "server_down": AlertType(
        "servers",
        "critical",
        "systemctl start licraft",
        local=True,
        messages=(
            "its seats are still held for its clients",
            "other servers can now use its seats",
        ),
        description="A server is down, and its clients have failed over to the other servers. The "
        "pool holds the failed server's seats for a little more than `ttl`, and then "
        "lets the other servers use them. The alert gives the likely cause, if it is "
        "known. Run `systemctl status licraft` on the failed server.",
    ),
    "server_not_started": AlertType(
        "servers",
        "critical",
        "systemctl start licraft",
        local=True,
        messages=("has never started in this pool",),
        description="The other servers can use this member's seats, but the pool tolerates one "
        "failure less without its vote. Start it, or run `licraft server remove`. If it is "
        "running, its log says why it cannot connect.",
    ),
    "server_no_quorum": AlertType(
        "servers",
        "critical",
        local=True,
        description="The server cannot reach a quorum and has lost its lease. Start the missing "
        "servers, or check the network.",
    ),
    "server_data_missing": AlertType(
        "servers",
        "warning",
        local=True,
        messages=("is waiting for its data",),
        description="A server is down because its data directory is empty (see "
        ":ref:`missing-data`). Only `licraft status` and `licraft check` report this, for "
        "the servers whose URLs they are given.",
    ),
    "server_refused": AlertType(
        "servers",
        "critical",
        local=True,
        messages=(
            "is rejected by the other servers",
            "is not a member of the pool",
            "have different lists of servers",
            "runs an older release of licraft",
            "runs a release of licraft before 1.2",
        ),
        description="The other servers reject this server's connections. If it is not a member, "
        "it was removed or was never added. If the lists of servers differ, correct "
        "them: when a pool first starts, all configuration files must list the same "
        "servers. If it runs an older release than the pool, upgrade it.",
    ),
    "server_unhealthy": AlertType(
        "servers",
        "critical",
        local=True,
        messages=("is out of service because",),
        description="The server is running, but has taken itself out of service. The `cause` is "
        "`slow_disk`, `lagging` (an overloaded machine or a slow network) or "
        "`flapping` (the server keeps restarting or losing its connections). Its "
        "clients fail over to the other servers. The server returns to service "
        "automatically when it has recovered.",
    ),
    "server_unreachable": AlertType(
        "servers",
        "warning",
        local=True,
        messages=("is unreachable from", "is unreachable from this machine"),
        description="The server is not responding, but has not been marked as down, which takes a "
        "quorum. Start it, or check the network. If only `licraft check` cannot reach "
        "it, look for a firewall between the server and the machine that runs the "
        "check.",
    ),
    "server_starting": AlertType(
        "servers",
        "warning",
        local=True,
        description="The server has not reached a quorum since it started. Start the other "
        "servers, or check the network.",
    ),
    "server_recovering": AlertType(
        "servers",
        "warning",
        local=True,
        messages=("is recovering from an unclean shutdown",),
        description="The server restarted after an unclean shutdown, such as a power failure. It "
        "keeps the seats that may still be in use until the time shown. No action is needed.",
    ),
    "server_draining": AlertType(
        "servers",
        "info",
        "licraft server undrain {about}",
        local=True,
        messages=("is being drained",),
        description="The server grants no new seats. It stays drained until you undrain it.",
    ),
    "server_stopping": AlertType(
        "servers",
        "info",
        local=True,
        description="The server is shutting down. No action is needed.",
    ),
    "server_joining": AlertType(
        "servers",
        "info",
        local=True,
        messages=("has been added to the pool but has not caught up yet",),
        description="Start the new server if it is not running. It should catch up within seconds.",
    ),
    "server_removing": AlertType(
        "servers",
        "info",
        local=True,
        description="The server is being removed. No action is needed.",
    ),
    "upgrade_incomplete": AlertType(
        "servers",
        "info",
        messages=("still runs under the rules of an older release",),
        description="The servers that the alert names run an older release, or have never started. "
        "Upgrade, start or remove them. Until then, the new release's fixes do not all "
        "apply (see :ref:`compatibility`). This alert is expected during a rolling upgrade, "
        "and becomes a warning after a day.",
    ),
    "server_removed": AlertType(
        "servers",
        "info",
        "systemctl disable --now licraft",
        local=True,
        messages=(
            "was removed from the pool and can be stopped",
            "was removed from the pool: stop it",
        ),
        description="The server was removed but is still running. To return the machine to the "
        "pool, add it again with an empty data directory (see :ref:`replace-server`).",
    ),
    # The state of the pool
    "quorum_lost": AlertType(
        "servers",
        "critical",
        "systemctl start licraft",
        local=True,
        messages=("cannot reach a majority of the pool",),
        description="A server that cannot reach a quorum sends this notification. Too few servers "
        "are running, or it is cut off from the others.",
    ),
    "no_leader": AlertType(
        "servers",
        "critical",
        messages=("no leader: seats cannot move between servers until one is elected",),
        description="The server that responded knows of no leader, and has no quorum. Start the "
        "missing servers, or check the network.",
    ),
    "leader_changing": AlertType(
        "servers",
        "info",
        messages=("the servers are electing a leader",),
        description="An election takes a second or two, and the servers keep granting seats. An "
        "election also takes place when the preferred leader comes back and takes "
        "over.",
    ),
    "pool_unreachable": AlertType(
        "servers",
        "critical",
        description="`licraft check` cannot reach any server. Check that the servers are running, "
        "and that their URLs are correct.",
    ),
    "no_granting_server": AlertType(
        "servers",
        "critical",
        "licraft server list",
        messages=("no server can grant seats",),
        description="The pool has a quorum, but every server is drained, recovering, down or a "
        "witness. Undrain or start a server. A recovering server resumes by itself.",
    ),
    "no_usable_seats": AlertType(
        "licenses",
        "critical",
        "licraft features",
        messages=("no seats can be granted",),
        description="No feature has seats that a server could grant. The `causes` are "
        "`unlicensed` (no valid license code), `policy` (it denies every feature to everyone at "
        "all times), `retired`, `withheld` (after a restore), "
        "`unallocated` (the seats are in the free pool, and no server may borrow), "
        "`unconfirmed` (after a power failure) or "
        "`not_leased` (a site without seats or contact). A full pool does not raise this alert.",
    ),
    "restore_pending": AlertType(
        "licenses",
        "critical",
        "licraft pool restore FILE",
        messages=("a backup is being restored",),
        description="A restore has started but not finished. If the command was interrupted, run "
        "it again.",
    ),
    "backup_overdue": AlertType(
        "files",
        "warning",
        messages=("a backup is expected every",),
        description="A scheduled backup has failed or has not run (see :ref:`backup-schedule`). "
        "For the daily job of `licraft setup`, `journalctl -u licraft-daily` shows why. The next "
        "complete backup ends the alert.",
    ),
    # A server's configuration, files and disk
    "url_mismatch": AlertType(
        "files",
        "warning",
        local=True,
        messages=("is configured with the URL ..., but the pool directs clients to",),
        description="The server's URL was changed in its configuration file, but the pool still "
        "gives clients the old URL. Usually, the new URL's port does not match the "
        "port in `api.listen`. The old URL may still be correct, for example if "
        "clients connect through a proxy or a forwarded port. In that case, restore "
        "the old URL in the configuration file.",
    ),
    "public_url_differs": AlertType(
        "files",
        "warning",
        pool_wide=True,
        description="The servers have different values of `public_url`. Set the same value on all "
        "of them, and reload them.",
    ),
    "only_witnesses": AlertType(
        "files",
        "warning",
        local=True,
        description="All servers have `witness: true`, so this one ignores it. Remove the setting "
        "from one server. If that server is drained, undrain it.",
    ),
    "setting_mismatch": AlertType(
        "files",
        "warning",
        identity=("setting",),
        local=True,
        messages=("is configured with ..., but the pool uses",),
        description="`lease`, `ttl` or `drift` was changed in one server's configuration file. "
        "The change has no effect, so set the key back to the pool's value. To change "
        "`ttl`, use `licraft pool set --ttl`.",
    ),
    "port_mismatch": AlertType(
        "files",
        "warning",
        local=True,
        description="The server's URL has port 80, the default, but the server listens on another. "
        "Unless a proxy forwards that port, add the right port to the URL.",
    ),
    "expiry_grace_short": AlertType(
        "files",
        "warning",
        local=True,
        description="The value of `expiry_grace` is probably missing its unit. Write `14d` for 14 "
        "days.",
    ),
    "reload_failed": AlertType(
        "files",
        "warning",
        _RELOAD,
        ("step",),
        local=True,
        description="A step of a reload failed. Fix the file that the alert names, and reload.",
    ),
    "mail_user_ignored": AlertType(
        "files",
        "warning",
        local=True,
        description="`notify.mail.user` is set without a password file. Mail is sent without "
        "logging in. Set `notify.mail.password_file`.",
    ),
    "oidc_provider_failing": AlertType(
        "files",
        "warning",
        local=True,
        admin_only=True,
        messages=("company sign-in may not work",),
        description="The server cannot fetch the keys of the :doc:`identity provider "
        "</administer/sign-in>`, and retries every minute. The alert says why. Seats, access "
        "tokens and the keys that it already has are not affected.",
    ),
    "restart_refused": AlertType(
        "files",
        "warning",
        _RELOAD,
        local=True,
        description="A restart was refused, because the server could not start with its current "
        "files. Fix the problem that the alert names, and reload.",
    ),
    "data_dir_copied": AlertType(
        "files",
        "warning",
        local=True,
        description="The data directory was copied or restored. If it came from a backup, the "
        "server has forgotten later changes, such as offline checkouts (see "
        ":doc:`/operate/backup`).",
    ),
    "marker_missing": AlertType(
        "files",
        "warning",
        local=True,
        messages=("could form a new pool",),
        description="The server cannot record that it has data, so it would not notice a missing "
        "disk (see :ref:`missing-data`).",
    ),
    "journal_repaired": AlertType(
        "files",
        "warning",
        local=True,
        messages=("discarded the unreadable end of its journal",),
        description="After a crash, the pool's only server found the end of its journal "
        "unreadable. An interrupted write loses nothing, but a faulty disk may have lost the "
        "last changes. Check the disk, the license and the offline seats, and restart the server.",
    ),
    "secret_readable": AlertType(
        "files",
        "warning",
        "chmod o-rwx {path}",
        ("setting",),
        local=True,
        admin_only=True,
        description="All local users can read a secret file. Not raised in a Kubernetes pod, or "
        "for files in `/run/secrets`.",
    ),
    "token_guessable": AlertType(
        "files",
        "critical",
        identity=("path", "line"),
        local=True,
        admin_only=True,
        description="A token file has an easily guessed line, such as `# admin tokens`, and the "
        "server accepts that line as a token. Remove the line.",
    ),
    "token_line_ignored": AlertType(
        "files",
        "warning",
        _RELOAD,
        ("path", "line"),
        local=True,
        admin_only=True,
        description="The server ignored a line that was added to a token file, because the line "
        "looks like a heading or comment. Remove the line, or create a token with "
        "`licraft token new`.",
    ),
    "tokens_differ": AlertType(
        "files",
        "warning",
        "licraft deploy",
        pool_wide=True,
        messages=("have different access tokens",),
        description="A client whose token is known to only some servers is rejected by the "
        "others. Copy the same token files to all servers.",
    ),
    "disk_slow": AlertType(
        "files",
        "warning",
        local=True,
        messages=("has a slow disk",),
        description="Syncing the Raft log to disk takes 0.25 s or more (the median of five syncs), "
        "or a sync is hanging. The alert names the `device` and the `directory`. Fix "
        "the disk, or move `data_dir` to another one. Until then, the server is not "
        "counted as healthy, and gives up leadership if the others have a quorum with "
        "fast disks.",
    ),
    "audit_unwritable": AlertType(
        "files",
        "warning",
        local=True,
        messages=("cannot write the audit log",),
        description="The alert quotes the error, such as a full disk. The server keeps running, "
        "and writes the audit log as soon as it can.",
    ),
    "audit_unreadable": AlertType(
        "files",
        "warning",
        local=True,
        messages=("cannot read the audit log",),
        description="The alert quotes the error. Check the disk and the file's permissions.",
    ),
    "audit_altered": AlertType(
        "files",
        "warning",
        "licraft audit verify {path}",
        local=True,
        messages=("the file was modified or belongs to another pool",),
        description="The server's audit log does not match the pool's audit records. Verify the "
        "file to find the affected records, and compare it with another server's "
        "audit log.",
    ),
    "audit_damaged": AlertType(
        "files",
        "warning",
        "licraft audit verify {path}",
        local=True,
        messages=("corrupt near its end",),
        description="The audit log has a corrupt line. Verify the file to find the affected "
        "records, and compare it with another server's audit log.",
    ),
    "disk_full": AlertType(
        "files",
        "critical",
        "df -h {directory}",
        local=True,
        messages=("is almost full",),
        description="Less than 128 MB are free for the data directory. The server keeps running "
        "until it has used up the space that it has reserved (see :ref:`full-disk`). Free some "
        "space.",
    ),
    "backup_space_low": AlertType(
        "files",
        "warning",
        "df -h {directory}",
        local=True,
        messages=("are running out of space",),
        description="The backups of `licraft setup` need more than 80% of the space that they may "
        "take. When they no longer fit, the daily job keeps fewer of them (see "
        ":ref:`backup-space`). The first backup with enough room ends the alert.",
    ),
    "usage_log_unwritable": AlertType(
        "files",
        "warning",
        local=True,
        messages=("the usage log cannot be",),
        description="The usage log cannot be written. Usage reports will be missing the events "
        "from this period. A server writes its usage log only while its disk has at "
        "least 256 MB free.",
    ),
    "usage_names_kept": AlertType(
        "files",
        "warning",
        local=True,
        description="Names that are older than `usage_names` cannot be removed from the files of "
        "the usage log. Reports and downloads leave them out all the same. Check the disk and the "
        "files' permissions. The server tries again every hour.",
    ),
    "usage_log_unreadable": AlertType(
        "files",
        "warning",
        local=True,
        description="The usage log cannot be read. Usage reports will be missing events. Check "
        "the disk and the files' permissions.",
    ),
    "license_copy_unwritable": AlertType(
        "files",
        "warning",
        local=True,
        messages=("the license copy cannot be written",),
        description="The alert quotes the error, such as a full disk. The server keeps running, "
        "and writes its copy of the license file as soon as it can.",
    ),
    "license_file_rejected": AlertType(
        "files",
        "warning",
        _RELOAD,
        ("path",),
        local=True,
        messages=("license file ... was not installed",),
        description="The file in the server's `license_file` setting was rejected, for the reason "
        "given in the alert. Fix or remove the file, and reload.",
    ),
    "license_update_held": AlertType(
        "licenses",
        "warning",
        "licraft license refresh --accept",
        ("codes",),
        messages=("a license update from ... is held",),
        description="A code that the vendor has published would take something away, or the pool "
        "rejects it. Review it as described in :ref:`license-updates`.",
    ),
    "license_updates_failing": AlertType(
        "licenses",
        "warning",
        "licraft license refresh",
        messages=("license updates from ... have failed since",),
        description="No server has been able to fetch a vendor's :ref:`updates <license-updates>` "
        "for three days, so a renewal may be missed. The alert quotes the last error. Installed "
        "licenses are not affected.",
    ),
    "vendor_key_missing": AlertType(
        "files",
        "critical",
        _RELOAD,
        local=True,
        messages=("cannot verify the license codes with its vendor_keys",),
        description="The server grants no seats of the listed features. Copy the vendor's "
        "`vendor.pub` to the path in `vendor_keys`, and reload.",
    ),
    # Certificates, clocks and notifications
    "certificate_expiry": AlertType(
        "certificates",
        "warning",
        _RENEW,
        ("certificate",),
        local=True,
        messages=("its peer certificate", "the certificate in"),
        description="A server's certificate has expired or expires within 30 days (see "
        ":doc:`/operate/security`). If its peer certificate has expired, the other "
        "servers reject the server the next time it connects.",
    ),
    "ca_expiry": AlertType(
        "certificates",
        "warning",
        _RENEW,
        pool_wide=True,
        messages=("the certificate authority in",),
        description="The pool's CA certificate has expired or expires within 30 days (see "
        ":doc:`/operate/security`).",
    ),
    "client_ca_expiry": AlertType(
        "certificates",
        "warning",
        "licraft renew --dismiss-old-ca",
        ("day",),
        messages=("the old ca.crt",),
        description="`licraft renew` has renewed the CA certificate. Clients that still use the "
        "old `ca.crt` cannot connect after the date shown. Give them the new file, "
        "then dismiss the alert. Until 30 days before the old certificate expires, "
        "the message is only a reminder, marked with `*` instead of `!`. If you do "
        "not dismiss it, it disappears 30 days after the old certificate expires.",
    ),
    "pool_clock_ahead": AlertType(
        "clocks",
        "warning",
        "licraft license set-clock",
        local=True,
        messages=("the pool clock reads ..., ... ahead of",),
        description="Either this server's clock is wrong, or most servers' clocks were wrong for "
        "several hours. Correct the server's clock if needed. If the pool clock "
        "jumped ahead within the last 7 days, you can set it back.",
    ),
    "pool_clock_behind": AlertType(
        "clocks",
        "warning",
        local=True,
        messages=("the pool clock reads ..., ... behind",),
        description="Either this server's clock is wrong, or the pool clock fell behind while all "
        "servers were stopped. If the server's clock is correct, wait. The pool "
        "starts to trust that clock after the delay shown in the alert.",
    ),
    "channel_failing": AlertType(
        "notices",
        "warning",
        "licraft notify",
        messages=("notifications by ... are failing",),
        description="One of the channels in the `notify` setting is failing. The other channels "
        "are not affected. To see the reason, send a test notification or read the "
        "server's log. The alert clears when a real or test notification is "
        "delivered.",
    ),
    "recipient_refused": AlertType(
        "notices",
        "warning",
        "licraft notify",
        messages=("the mail server is rejecting some notification recipients",),
        description="To see the reason, send a test notification or read the server's log.",
    ),
    # Licenses, seats and the policy
    "no_license": AlertType(
        "licenses",
        "critical",
        _INSTALL,
        messages=("no license is installed",),
        description="Install a license file. If these servers replace a lost pool, run `licraft "
        "pool restore FILE` instead.",
    ),
    "license_expiry": AlertType(
        "licenses",
        "warning",
        _INSTALL,
        ("day",),
        pool_wide=True,
        messages=("expires on ..., at the end of the day (UTC)", "ask the vendor for a new code"),
        description="License codes have expired or expire within 30 days. Install the new codes "
        "before the date shown. A renewal from `licraft vendor renew` replaces the old "
        "code. The seats of a code that replaces nothing are added to the old ones "
        "while both are valid.",
    ),
    "license_invalid": AlertType(
        "licenses",
        "warning",
        "",
        ("status", "starts"),
        pool_wide=True,
        description="License codes are invalid or not valid yet. `licraft license show` gives the "
        "status of each code.",
    ),
    "license_conflict": AlertType(
        "licenses",
        "warning",
        "licraft license diff",
        local=True,
        messages=("has a license file with the same number",),
        description="Two different license files have the same sequence number. Compare them, ask "
        "the vendor for a file with a higher number, and install it.",
    ),
    "proof_failed": AlertType(
        "licenses",
        "warning",
        "licraft license request",
        ("cause",),
        messages=("applications are refused for lack of a license proof",),
        description="An application that verifies its vendor's key got no proof. The `cause` is "
        "`unbound` (the codes are not bound to the pool's key), `other_vendor` (another key "
        "signed them) or `terms` (no bound code has the version or options). Send the vendor the "
        "license request. The alert is resolved when a matching license is installed, or an hour "
        "after the last refusal (a day for `unbound`). A restarted server reports it again at the "
        "next refusal.",
    ),
    "seats_unbound": AlertType(
        "licenses",
        "warning",
        "licraft license request",
        description="Only some seats of a feature are bound to the pool's key. Ask the vendor to "
        "bind the other codes too.",
    ),
    "several_vendor_keys": AlertType(
        "licenses",
        "warning",
        description="The license codes of one feature are signed with different vendor keys. An "
        "application that checks its vendor's key gets only the seats that this key "
        "signed, but any other can take the seats of all keys. If two vendors use the same "
        "name, ask one of them for another, or use a separate pool.",
    ),
    "seats_over": AlertType(
        "seats",
        "warning",
        pool_wide=True,
        messages=("is retired as seats are checked in",),
        description="The license has shrunk, or an administrator has retired seats, but the seats "
        "are still in use, booked or leased to sites. Current holders keep their "
        "seats. The excess seats are not granted again.",
    ),
    "seats_written_off": AlertType(
        "seats",
        "warning",
        identity=("holder", "until"),
        description="An administrator freed the offline seats of a lost machine. The alert "
        "remains for as long as the machine could still use them.",
    ),
    "named_users_denied": AlertType(
        "seats",
        "warning",
        "licraft named-users list {about}",
        pool_wide=True,
        description="In the last day, `people` were denied a :doc:`named-user "
        "</administer/named-users>` place, and there is still none for them. A server "
        "forgets them when it restarts.",
    ),
    "bookings_idle": AlertType(
        "seats",
        "warning",
        "licraft booking list",
        description="For a day, nothing has used or :ref:`confirmed <idle-bookings>` the bookings "
        "of these `jobs` (up to five, and `more`). End those whose jobs are gone.",
    ),
    "deadlock": AlertType(
        "seats",
        "warning",
        "licraft queue {about}",
        description="Requests of these `users` wait for units that are held by leveled groups, "
        "which are waiting too (see :doc:`/sell/tokens`). One holder must close a "
        "program.",
    ),
    "policy_problem": AlertType(
        "policy",
        "warning",
        identity=("policy",),
        description="A policy line has no effect or is ambiguous. Correct the line, and install "
        "the policy again.",
    ),
    "policy_overbooked": AlertType(
        "policy",
        "warning",
        pool_wide=True,
        description="The policy reserves more seats than exist. The last reservations get the "
        "seats that are left.",
    ),
    "ldap_sync_failing": AlertType(
        "policy",
        "warning",
        "licraft policy sync",
        description="The directory cannot be read, or no running server is configured to read it, "
        "so LDAP groups keep their members (see :doc:`/administer/ldap`).",
    ),
    "ldap_group_missing": AlertType(
        "policy",
        "warning",
        identity=("group",),
        description="An LDAP group cannot be found, or its name is ambiguous. It keeps its "
        "members.",
    ),
    "ldap_group_shrank": AlertType(
        "policy",
        "warning",
        "licraft policy sync --accept {group}",
        ("group",),
        description="Removals from an LDAP group wait for an administrator.",
    ),
    # At a parent pool, about its sites
    "site_no_contact": AlertType(
        "servers",
        "warning",
        messages=("no contact since",),
        description="A site has stopped renewing its lease, and runs on its own. The alert at the "
        "site quotes the error. The alerts at both ends resolve themselves when the "
        "site gets through.",
    ),
    "site_lease_expiry": AlertType(
        "servers",
        "warning",
        messages=("and then its users lose their seats",),
        description="A site has been without contact for two thirds of its shortest lease. When "
        "that lease ends, the alert becomes critical, the site's users lose those "
        "seats, and the parent can grant them again. If the site is gone for good, run "
        "`licraft site write-off` and `licraft site remove`.",
    ),
    "site_seats_withheld": AlertType(
        "seats",
        "warning",
        "licraft site list",
        pool_wide=True,
        messages=("cannot be granted until the sites that may hold them report",),
        description="A restored parent does not know what its sites have leased since the backup. "
        "Each site reports as soon as it reaches the parent. Write off a site that is "
        "lost.",
    ),
    "site_written_off": AlertType(
        "seats",
        "warning",
        identity=("until",),
        messages=("was written off",),
        description="An administrator freed a site's seats. The alert remains for as long as the "
        "site could still use them.",
    ),
    "site_replaced": AlertType(
        "seats",
        "warning",
        "licraft site write-off {about} --earlier",
        messages=("was restored or replaced, and its earlier pool keeps",),
        description="Seats are still leased to a pool that was this site before. They come back "
        "when their lease ends, or at once if you write them off.",
    ),
    "site_revoked": AlertType(
        "seats",
        "info",
        messages=("is revoked, and keeps",),
        description="A site's credential was revoked. Its seats come back when their lease ends.",
    ),
    "more_sites": AlertType(
        "servers",
        "warning",
        "licraft site list",
        ("alert",),
        description="More than ten sites have the same `alert`. `count` is the number not listed. "
        "Critical if the lease of one of those has ended.",
    ),
    # At a site, about its parent
    "parent_not_reached": AlertType(
        "servers",
        "critical",
        messages=("until its parent pool",),
        description="This site has joined, but its parent has never answered. See "
        "`parent_no_contact`.",
    ),
    "parent_no_contact": AlertType(
        "servers",
        "warning",
        messages=("no contact with the parent pool",),
        description="This site cannot renew its lease, and runs on its own. The alert quotes the "
        "error. Check the link, the proxy and the parent's certificate. If the "
        "parent's address has changed, run `licraft site join` again with `--parent`.",
    ),
    "parent_lease_expiry": AlertType(
        "servers",
        "warning",
        messages=("so checkouts are denied",),
        description="A third of this site's shortest lease is left. When that lease ends, the "
        "alert becomes critical and the site's users lose those seats. See "
        "`parent_no_contact`.",
    ),
    "parent_refused": AlertType(
        "servers",
        "critical",
        identity=("reason",),
        messages=("refuses this site",),
        description="If the `reason` is `revoked`, run `licraft site add` at the parent again, "
        "and join with the new file. If it is `superseded`, another pool has joined "
        "as this site: move the clients to that pool, and shut this one down.",
    ),
    "lease_clock_unknown": AlertType(
        "servers",
        "critical",
        local=True,
        messages=("cannot tell whether the lease has ended",),
        description="The site's servers restarted without the link, and this server's clock is "
        "earlier than it was before, or its record of the lease's age is missing. It "
        "grants seats again when it reaches the parent, or a peer that knows the age.",
    ),
    # Advice
    "two_servers": AlertType(
        "servers",
        "info",
        "licraft server add NAME HOST:APIPORT:PEERPORT --witness",
        advice=True,
        messages=("a pool of two servers tolerates no failure",),
        description="A quorum is more than half of the servers, so a pool of two stops when "
        "either fails. Add a third server or a :ref:`witness <witness>`. Commands such as "
        "`licraft status` show this advice; the pool sends no notification for it.",
    ),
    "seats_on_one_server": AlertType(
        "seats",
        "info",
        advice=True,
        messages=("would block most unused seats for one ttl",),
        description="A distribution or a borrowing limit keeps more than half of a "
        "feature's unused seats on one server (see :ref:`idle-seats`). Commands such as `licraft "
        "status` show this advice; the pool sends no notification for it.",
    ),
    "often_full": AlertType(
        "full",
        "info",
        "licraft report usage",
        advice=True,
        messages=("all seats were in use for a long time",),
        description="For a total of two hours or more, all seats of a feature were in use, or too "
        "few units were free, while requests were waiting or being denied.",
    ),
    "named_users_full": AlertType(
        "full",
        "info",
        advice=True,
        description="All named-user places of a feature are assigned.",
    ),
    "denials_rising": AlertType(
        "denials",
        "info",
        advice=True,
        messages=("denials are rising",),
        description="At least 20 requests for one feature were denied in the last hour, and the "
        "number of denials was at least three times that of any earlier hour.",
    ),
    "overdraft_used": AlertType(
        "overdraft",
        "info",
        advice=True,
        messages=("overdraft seats were used",),
        description="More seats were in use than are licensed. The vendor's license allows this "
        "as an overdraft.",
    ),
    "offline_shortage": AlertType(
        "offline",
        "info",
        advice=True,
        messages=("seats are checked out offline during a shortage",),
        description="A feature ran out of seats, and at least half of its seats are now checked "
        "out for offline use. You can limit offline checkouts with a policy (see "
        ":doc:`/administer/offline`).",
    ),
    "pool_restored": AlertType(
        "seats",
        "info",
        advice=True,
        messages=("this pool was restored from a backup taken at",),
        description="The pool was restored less than a week ago. Redo any changes that "
        "administrators made after the backup was taken.",
    ),
    # Shown in place of `admin_only` alerts to callers who may not read them
    "admin_warning": AlertType(
        "files",
        "warning",
        description="There is an alert that only administrators can see.",
    ),
    # An alert that a release before 0.4 stored as text only
    "other": AlertType(
        "files",
        "warning",
        description="A release before 0.4 recorded this alert. The pool discards it shortly.",
    ),
}
