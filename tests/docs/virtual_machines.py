"""Debian virtual machines with real systemd, under QEMU's software emulation.

QEMU and the desktops run in a network namespace that has only a loopback interface. The guests'
addresses are local there, with two ports forwarded to each. Guests reach only each other.
"""

import fcntl
import hashlib
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support.polling import wait_for

from docs.network import network

TIMEOUT_S = 1800
HOSTS = {"office": 11, "beta": 12, "gamma": 13}
"""The last part of each machine's address."""
_GATEWAY_MAC = "52:55:0a:00:00:02"
_CACHE = Path(__file__).resolve().parents[2] / "build/virtual-machine"
_FAST_KERNEL = "norandmaps mitigations=off init_on_alloc=0 apparmor=0 audit=0 no_timer_check"
"""With random addresses, QEMU would translate the libraries again for every process."""
_BUILD = r"""
packages=systemd-sysv,dbus,dbus-user-session,libpam-systemd,polkitd,udev,sudo,openssh-server,ufw
debootstrap --variant=minbase --include=$packages,linux-image-cloud-amd64 bookworm root
ssh-keygen -q -t ed25519 -N '' -f key
chroot root useradd --create-home --shell /bin/bash --password '*' admin
chmod 700 root/home/admin
install -D -m 644 key.pub root/home/admin/.ssh/authorized_keys
guest_home=root$(chroot root getent passwd 0 | cut -d: -f6)
install -D -m 600 key "$guest_home/.ssh/id_ed25519"
echo 'StrictHostKeyChecking accept-new' > "$guest_home/.ssh/config"
echo 'KexAlgorithms curve25519-sha256' >> root/etc/ssh/sshd_config
echo 'admin ALL=(ALL) NOPASSWD: ALL' > root/etc/sudoers.d/admin
printf '127.0.0.1 localhost\n127.0.1.1 office beta gamma\n' > root/etc/hosts
rm -f root/etc/hostname root/etc/resolv.conf root/var/cache/apt/archives/*.deb
: > root/etc/machine-id
for n in 11 12 13; do
    printf '%s\n' '[Match]' MACAddress=52:54:00:00:00:$n '[Network]' Address=10.0.0.$n/24 \
        LinkLocalAddressing=no > root/etc/systemd/network/$n.network
done
systemctl --root root enable systemd-networkd
systemctl --root root mask apt-daily.timer apt-daily-upgrade.timer
cp root/boot/vmlinuz-* kernel
cp root/boot/initrd.img-* initrd
mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk.new 4G
rm -rf --one-file-system root
mv disk.new disk
"""


def build_image() -> Path:
    """Return the directory with the kernel, the disk and the SSH key, which later runs reuse."""
    image = _CACHE / hashlib.sha256(_BUILD.encode()).hexdigest()[:12]
    _CACHE.mkdir(parents=True, exist_ok=True)
    with (_CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (image / "disk").exists():
            shutil.rmtree(image, ignore_errors=True)
            image.mkdir()
            # debootstrap's mounts end with the namespace, even if it is interrupted.
            subprocess.run(["unshare", "--mount", "sh", "-euc", _BUILD], cwd=image, check=True)
    return image


class VirtualMachine:
    """One guest. `office` also provides the network of the others, so it must start first."""

    def __init__(self, name: str, image: Path, directory: Path, enter: tuple[str, ...]) -> None:
        self.name = name
        self.enter = enter
        """The start of a command line that runs a program where it can reach the guests."""
        self._image = image
        self._directory = directory
        self._disk = directory / f"{name}.disk"
        self._process: subprocess.Popen[bytes] | None = None

    def power_on(self) -> None:
        """Start the machine, with a new disk if it has none. Nobody logs in."""
        if not self._disk.exists():
            subprocess.run(["cp", "--sparse=always", self._image / "disk", self._disk], check=True)
        (self._directory / f"{self.name}.console").unlink(missing_ok=True)
        command = [
            *(*self.enter, "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Westmere", "-m", "1536"),
            *("-nodefaults", "-display", "none", "-serial", f"file:{self.name}.console"),
            *("-kernel", self._image / "kernel", "-initrd", self._image / "initrd", "-append"),
            f"root=/dev/vda rw console=ttyS0 {_FAST_KERNEL} systemd.hostname={self.name}",
            *("-drive", f"file={self._disk.name},format=raw,if=virtio", "-device", "virtio-rng"),
            *("-device", f"virtio-net,netdev=nic,mac=52:54:00:00:00:{HOSTS[self.name]}"),
            *(word for backend in self._list_network_backends() for word in ("-netdev", backend)),
        ]
        self._process = subprocess.Popen(command, cwd=self._directory, stdin=subprocess.DEVNULL)

    def _list_network_backends(self) -> Iterator[str]:
        if self.name != "office":
            yield f"socket,id=nic,connect=127.0.0.1:90{HOSTS[self.name]}"
            return
        ends = [f"10.0.0.{number}:{port}" for number in HOSTS.values() for port in (22, 7700)]
        forwards = ",".join(f"hostfwd=tcp:{end}-{end}" for end in ends)
        yield f"user,id=desktops,restrict=on,ipv6=off,net=10.0.0.0/24,{forwards}"
        yield "hubport,id=nic,hubid=0"
        for name in ("beta", "gamma"):
            yield f"socket,id={name},listen=127.0.0.1:90{HOSTS[name]}"
        for name in ("desktops", "beta", "gamma"):
            yield f"hubport,id=to-{name},hubid=0,netdev={name}"

    def wait_for_boot(self) -> None:
        def has_booted() -> bool:
            assert self._process.poll() is None, "QEMU has exited"
            console = self._directory / f"{self.name}.console"
            return console.exists() and b" login: " in console.read_bytes()

        wait_for(has_booted, TIMEOUT_S, f"{self.name} has booted")
        wait_for(lambda: not self._ssh("true", b"").returncode, TIMEOUT_S, "sshd responds")

    def connect_to_other_guests(self) -> None:
        """Ignore QEMU's gateway, which also gets the guests' packets from the hub, and resets."""
        guests = ",".join(f"10.0.0.{number}" for number in HOSTS.values())
        self.run(f"sudo iptables -I INPUT -s {guests} -m mac --mac-source {_GATEWAY_MAC} -j DROP")

    def cut_power(self) -> None:
        """Kill QEMU, which loses everything that the guest has not written to its disk."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def destroy(self) -> None:
        self.cut_power()
        self._disk.unlink(missing_ok=True)

    def run(self, command: str, stdin: bytes = b"", status: int = 0) -> str:
        """Run a shell command as the user `admin`, and return all that it prints."""
        result = self._ssh(f"exec 2>&1; {command}", stdin)
        output = (result.stdout + result.stderr).decode(errors="replace")
        print(f"{self.name}$ {command}\n{output}", flush=True)
        if result.returncode != status:
            journal = self._ssh("sudo journalctl -n 40 -u 'licraft*'", b"").stdout.decode()
            raise AssertionError(f"`{command}` exited with {result.returncode}:\n{output}{journal}")
        return output

    def upload(self, file: Path, name: str = "") -> None:
        self.run(f"cat > {name or file.name}", file.read_bytes())

    def download(self, name: str, directory: Path) -> Path:
        result = self._ssh(f"cat {name}", b"")
        assert result.returncode == 0, result.stderr
        (directory / name).write_bytes(result.stdout)
        return directory / name

    def _ssh(self, command: str, stdin: bytes) -> subprocess.CompletedProcess[bytes]:
        ssh = [
            *("ssh", "-F", "none", "-i", self._image / "key", "-oBatchMode=yes"),
            *("-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oLogLevel=error"),
            *("-oConnectTimeout=60", f"admin@10.0.0.{HOSTS[self.name]}", command),
        ]
        return subprocess.run(
            [*self.enter, *ssh], input=stdin, capture_output=True, timeout=TIMEOUT_S, check=False
        )


@contextmanager
def create_machines(directory: Path) -> Iterator[dict[str, VirtualMachine]]:
    """Yield the machines by name. They are turned off."""
    image = build_image()
    with network([]) as private, ExitStack() as stack:
        assert private.enter, "virtual machines need root, for a network namespace"
        route = ["ip", "route", "add", "local", "10.0.0.0/24", "dev", "lo", "src", "127.0.0.1"]
        subprocess.run([*private.enter, *route], check=True)
        machines = {name: VirtualMachine(name, image, directory, private.enter) for name in HOSTS}
        for machine in machines.values():
            stack.callback(machine.destroy)
        yield machines
