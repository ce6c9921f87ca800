"""Installation of an archive in a machine's /opt/licraft.

Each release has its own directory in `releases`, which never changes, and `bin/licraft` leads to
the one that the link `current` selects. A process resolves these links when it starts, so switching
releases is one atomic rename that disturbs no running process.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress

import msgspec

from licraft.cli.deploy.own_files import SHELL_FUNCTIONS
from licraft.cli.deploy.release import Release, ReleaseInfo
from licraft.cli.deploy.root_shell import DeployError, RootShell
from licraft.provisioning.archive import CHECKSUM_FILE, RELEASE_FILE
from licraft.util.atomic_files import TEMPORARY_SUFFIX

PREFIX = "/opt/licraft"
PROGRAM = f"{PREFIX}/bin/licraft"
_RESERVE_KB = 100 * 1024
"""Space that must remain free: a server on the same disk exits if it cannot write its log."""

INSPECT_SCRIPT = f"""\
uname -m | emit architecture
grep -m 1 ^flags /proc/cpuinfo | emit cpu
cat {PREFIX}/current/{RELEASE_FILE} 2>/dev/null | emit release
[ {PROGRAM} -ef {PREFIX}/current/bin/licraft ] && readlink {PREFIX}/current | emit current
{{ rpm -qf {PROGRAM} || dpkg-query -S {PROGRAM}; }} >/dev/null 2>&1 && echo yes | emit packaged
for unit in $units; do
    pid=$(systemctl show --property=MainPID "$unit" 2>/dev/null || :)
    readlink "/proc/${{pid#*=}}/exe" 2>/dev/null | emit "executable:$unit"
done
"""
"""Continues the inspection script of `targets`, which defines `emit` and `units`."""

_VERIFY_SCRIPT = f"""\
if cd "{PREFIX}/releases/$release" && sha256sum -c {CHECKSUM_FILE} >/dev/null; then
    echo licraft-intact
fi
"""
_UNPACK_SCRIPT = f"""\
fail() {{ echo "$*" >&2; exit 1; }}
for tool in tar systemctl; do command -v $tool >/dev/null || fail "$tool is not installed"; done
umask 022
mkdir -p {PREFIX}/releases
cd {PREFIX}/releases
delete_temporary .unpacking-*
set -- $(df -Pk . | tail -n 1)
[ "$4" -ge "$needed_kb" ] ||
    fail "{PREFIX} has $(($4 / 1024)) MB of free space, but needs $((needed_kb / 1024)) MB"
new=$(mktemp -d "$PWD/.unpacking-XXXXXX")
trap 'delete_temporary "$new"' EXIT
tar -xmf - -C "$new"
(cd "$new" && sha256sum -c {CHECKSUM_FILE} >/dev/null 2>&1) ||
    fail "the archive is damaged (its files do not match {CHECKSUM_FILE}): download it again"
chmod 755 "$new"
restorecon -R "$new" 2>/dev/null || :
output=$("$new/bin/licraft" run --help 2>&1) ||
    fail "the archive does not run here: $(echo "$output" | tail -n 1)"
sync -f . 2>/dev/null || sync
delete_release "$release"
[ ! -e "$release" ] || {{ name_aside "$release"; mv "$release" "$aside"; }}
mv "$new" "$release"
"""
_SWITCH_SCRIPT = f"""\
(
umask 022
cd {PREFIX}
relink() {{ ln -sfn "$1" "$2{TEMPORARY_SUFFIX}"; mv -fT "$2{TEMPORARY_SUFFIX}" "$2"; }}
if [ ! current -ef "releases/$release" ]; then
    [ ! -e current ] || relink "$(readlink current)" previous
    relink "releases/$release" current
fi
mkdir -p bin
for name in licraft lmutil; do
    if [ -e bin/$name ] && [ ! bin/$name -ef current/bin/$name ]; then
        cp -Pp bin/$name bin/$name.before-archive
    fi
    relink ../current/bin/$name bin/$name
done
# RHEL's sudo does not search /usr/local/bin, but some systems have a read-only /usr/bin.
[ -e /usr/bin/licraft ] || ln -s {PROGRAM} /usr/bin || ln -s {PROGRAM} /usr/local/bin || :
sync . bin releases || :
)
"""
_PRUNE_SCRIPT = f"""\
cd {PREFIX}
running=$(ls -l /proc/[0-9]*/exe 2>/dev/null || :)
for old in releases/*; do
    case $running in *"/$old/"*) continue ;; esac
    [ "$old" -ef current ] || [ "$old" -ef previous ] || delete_release "$old"
done
"""


class Installation:
    """The installation of a release on one machine. The methods raise DeployError."""

    def __init__(self, release: Release, shell: RootShell, inspection: Mapping[str, str]) -> None:
        """`inspection` has the results of `INSPECT_SCRIPT`."""
        self.release = release
        self._shell = shell
        self._inspection = inspection
        self._variables = f"release={release.name}\nneeded_kb={release.size_kb + _RESERVE_KB}\n"

    def is_complete(self, unit: str) -> bool:
        """Return whether the release is selected, and the systemd unit runs no other one."""
        directory = f"releases/{self.release.name}"
        executable = self._inspection.get(f"executable:{unit}", "")
        is_selected = self._inspection.get("current", "").strip() == directory
        return is_selected and (not executable or f"/{directory}/" in executable)

    def check_suitable(self, pool_versions: Collection[str]) -> None:
        """Check that the release suits the machine, and a pool that runs `pool_versions`."""
        new = self.release.info
        if new.system != "linux":
            raise DeployError("this archive is for Windows: give the one for Linux with --archive")
        if (architecture := self._inspection["architecture"].strip()) != new.architecture:
            raise DeployError(
                f"the archive is for {new.architecture}, but the machine is {architecture}: "
                "name this server, and give its archive with --archive"
            )
        if "packaged" in self._inspection:
            raise DeployError("licraft is installed from a package: upgrade it with dnf or apt")
        with suppress(msgspec.MsgspecError):
            old = msgspec.json.decode(self._inspection["release"], type=ReleaseInfo)
            if new.state_version < old.state_version and {*pool_versions} == {old.version}:
                raise DeployError(
                    f"all servers already run {old.version}, whose data {new.version} cannot read"
                )

    @property
    def has_old_cpu(self) -> bool:
        """Whether the machine's CPU is known to be too old for the release's usage reports."""
        flags = self._inspection["cpu"].split()
        return bool(flags) and self.release.info.report_cpu_flag not in ("", *flags)

    def upload(self) -> None:
        """Copy the release to the machine, verify it and try it, but do not select it yet."""
        if "licraft-intact" not in self._shell.run(self._variables + _VERIFY_SCRIPT):
            script = self._variables + SHELL_FUNCTIONS + _UNPACK_SCRIPT
            self._shell.run(script, self.release.write_tar)

    def build_switch_script(self) -> str:
        """Return the shell commands that select the uploaded release."""
        return self._variables + _SWITCH_SCRIPT

    def remove_old_releases(self) -> None:
        """Delete all releases except the current one, the previous one, and those in use."""
        self._shell.run(SHELL_FUNCTIONS + _PRUNE_SCRIPT)
