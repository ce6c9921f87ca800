"""The archive and the RPM, on a machine that has only glibc 2.28 and BusyBox."""

import shutil
import sys

import pytest
from released.setup_archives import find_archive
from support.external.archives import (
    ROOT,
    SBOM,
    build_archive,
    create_bare_root,
    require_tools,
    run,
    run_in_root,
)
from support.external.sbom import list_unnamed, load_valid_sbom

from licraft import __version__
from licraft.cli.setup.units import render_daily_units

PRELUDE = """
cd /tmp
trap '[ $? = 0 ] || tail -n 5 *.log' EXIT
retry() {
    deadline=$(($(date +%s) + 300))
    until "$@"; do [ "$(date +%s)" -lt $deadline ]; sleep 1; done
}
"""
START_POOL = """
for config in pool/*.yaml; do
    name=$(basename $config .yaml)
    LICRAFT_TTL=12s licraft run --config $config >$name.log 2>&1 &
    echo $! >$name.pid
done
export LICRAFT_TOKEN=$(cat pool/admin.token)
request() { licraft license request >request.txt; }
retry request
licraft vendor code --key vendor/vendor.key --feature cad --count 9 --pool-key request.txt >code
licraft vendor file --sequence 1 code >cad.lic
retry licraft license install cad.lic
retry licraft exec cad -- true
"""
POOL_OF_THREE = f"""{PRELUDE}
PATH="/my tools/bin:$PATH"
export PYTHONHOME=/other PYTHONPATH=/other
licraft --version | grep "modules: $MODULES"
licraft init pool --https
[ "$(grep -c 'BEGIN PUBLIC KEY' pool/vendor.pub)" = 2 ]
# The clients get no CA file: the system trusts the CA, in RHEL's place.
cp pool/ca.crt /etc/pki/tls/certs/ca-bundle.crt
export LICRAFT_SERVERS=https://127.0.0.1:7700,https://127.0.0.1:7701,https://127.0.0.1:7702
{START_POOL}
retry lmutil lmstat -a | grep 'Total of 9 licenses issued'
retry licraft report usage
kill -9 $(cat alpha.pid)
retry licraft exec cad -- true
"/my tools/runtime/bin/python3" -I -c '
import importlib, os, ssl, sys
import ldap3, requests, sqlite3
for name in os.listdir(next(path for path in sys.path if path.endswith("lib-dynload"))):
    importlib.import_module(name.partition(".")[0])
assert ssl.get_default_verify_paths().openssl_cafile.startswith("/nonexistent/")'
"""
ONE_SERVER = f"""
licraft vendor keygen vendor
licraft init pool --servers 1
cp vendor/vendor.pub pool
{START_POOL}
"""
WITHOUT_REPORTS = """
explains() { "$@" 2>&1 | grep 'NumPy needs an x86-64-v2 CPU.* CPU type to host'; }
explains cat alpha.log
explains licraft run --config pool/alpha.yaml --check
explains licraft report usage
explains licraft report statement statements
licraft pool save backup.tgz --dir pool
retry grep -r returned pool/data/alpha/usage
"""
PRINT_VERSIONS = """
import platform, ssl, numpy, uvloop, yaml
from cryptography.hazmat.backends.openssl import backend
print("conda/python", platform.python_version())
print("conda/openssl", ssl.OPENSSL_VERSION.split()[1])
print("generic/openssl", backend.openssl_version_text().split()[1])
print("generic/openblas", numpy.show_config("dicts")["Build Dependencies"]["blas"]["version"])
print("generic/libuv", ".".join(map(str, uvloop.loop.libuv_get_version().to_bytes(3))))
print("generic/libyaml", yaml._yaml.get_version_string())
"""


@pytest.fixture(autouse=True)
def _remove_large_files(tmp_path):
    yield
    shutil.rmtree(tmp_path)


def unpack(archive, directory):
    directory.mkdir()
    directory.chmod(0o755)
    run("tar", "-xf", archive, "--strip-components=1", "-C", directory)
    return directory


def emulate_python(root, top, qemu, options=""):
    """Wrap the archive's Python, because binfmt_misc would change the whole machine."""
    shutil.copy(shutil.which(qemu), root / "bin")
    python = top / "runtime/bin/python3"
    python.rename(f"{python}.real")
    python.write_text(f'#!/bin/sh\nexec /bin/{qemu} {options} -0 "$0" "$0.real" "$@"\n')
    python.chmod(0o755)


def check_bill_of_materials(archive, top):
    run(sys.executable, SBOM, archive)
    components = load_valid_sbom(archive)
    assert list_unnamed(top, components) == []
    for purl, unnamed in {"pypi/rich": "rich", "conda/libzlib": "runtime/lib/libz.so.1"}.items():
        others = {name: each for name, each in components.items() if name != purl}
        assert list_unnamed(top, others) == [unnamed]
    assert {"cargo/pyo3", "generic/llhttp", "npm/%40preact/signals", "npm/uplot"} <= {*components}

    versions = run(top / "runtime/bin/python3", "-I", "-c", PRINT_VERSIONS).splitlines()
    for purl, version in map(str.split, versions):
        assert components[purl]["version"] == version


@pytest.mark.soak
@pytest.mark.parametrize("modules", ["plain Python", "compiled"])
def test_a_user_runs_a_pool_from_the_archive(tmp_path, modules):
    root = create_bare_root(tmp_path / "root")
    for vendor in (root / "tmp/vendor", tmp_path / "other"):
        run(sys.executable, "-m", "licraft", "vendor", "keygen", vendor)
    options = ("--fast", "--vendor-key", root / "tmp/vendor/vendor.pub")
    archive = build_archive(tmp_path, *options, is_compiled=modules == "compiled")
    top = unpack(archive, root / "my tools")
    run("install", "-m", "644", tmp_path / "other/vendor.pub", top / "vendor-keys/added.pub")
    (root / "etc/pki/tls/certs").mkdir(parents=True)
    run("chown", "-R", "54321", root / "tmp/vendor", root / "etc/pki")

    run_in_root(root, f"MODULES='{modules}'{POOL_OF_THREE}")

    listed = (top / "licenses/README.txt").read_text()
    for name in ("crc32c", "openssl", "python"):
        assert f"\n{name} " in listed
        assert any((top / "licenses" / name).iterdir())
    run("grep", "-rlF", "/licraft-archive-", top, status=1)  # The build directory.
    check_bill_of_materials(archive, top)


def test_a_private_key_is_refused_as_a_vendor_key(tmp_path):
    run(sys.executable, "-m", "licraft", "vendor", "keygen", tmp_path)
    options = ("--out", tmp_path, "--vendor-key", tmp_path / "vendor.key")
    assert "is a private key" in run(sys.executable, ROOT / "packaging/archive", *options, status=1)


@pytest.mark.soak
def test_the_archive_for_arm_grants_a_seat_under_emulation(tmp_path):
    require_tools("qemu-aarch64-static", "aarch64-linux-gnu-gcc", "rpmbuild")
    root = create_bare_root(tmp_path / "root", "aarch64")
    archive = build_archive(tmp_path, "--fast", "--arch", "aarch64", "--rpm", "--deb")
    top = unpack(archive, root / "licraft")
    assert any(tmp_path.glob("*.aarch64.rpm"))
    assert any(tmp_path.glob("*_arm64.deb"))
    emulate_python(root, top, "qemu-aarch64-static")
    checks = "licraft --version | grep 'modules: compiled'; retry licraft report usage"
    run_in_root(root, f"{PRELUDE}PATH=/licraft/bin:$PATH{ONE_SERVER}{checks}")
    assert "Traceback" not in (root / "tmp/alpha.log").read_text()


@pytest.mark.soak
@pytest.mark.parametrize("cpu", ["kvm64", "qemu64"])
def test_a_generic_virtual_cpu_runs_everything_but_reports(tmp_path, tmp_path_factory, cpu):
    require_tools("qemu-x86_64-static")
    root = create_bare_root(tmp_path / "root")
    top = unpack(find_archive(tmp_path_factory.getbasetemp(), __version__), root / "licraft")
    emulate_python(root, top, "qemu-x86_64-static", f"-cpu {cpu}")
    run_in_root(root, f"{PRELUDE}PATH=/licraft/bin:$PATH{ONE_SERVER}{WITHOUT_REPORTS}")
    assert "Traceback" not in (root / "tmp/alpha.log").read_text()


@pytest.mark.soak
def test_the_rpm_is_installed_upgraded_and_removed(tmp_path):
    require_tools("rpmbuild")
    root = create_bare_root(tmp_path / "root")
    for release in ("1", "2"):
        build_archive(tmp_path, "--fast", "--rpm", "--release", release, is_compiled=False)
    first, second = sorted(tmp_path.glob("*.rpm"))
    # No package provides this root's glibc and shell.
    rpm = ("rpm", "--root", root, "--dbpath", "/var/lib/rpm", "--nodeps")
    needs = [line for line in run(*rpm[:-1], "-qpR", first).splitlines() if "rpmlib" not in line]
    assert {*needs} == {"/bin/sh", "glibc >= 2.28"}
    for name in ("opt/licraft/bin", "run/systemd/system", "etc/systemd/system"):
        (root / name).mkdir(parents=True)
    (root / "bin/systemctl").write_text('#!/bin/sh\necho "$*" >>/calls\n')
    (root / "bin/systemctl").chmod(0o755)

    (root / "opt/licraft/bin/licraft").touch()
    assert "has another installation" in run(*rpm, "--install", first, status=1)
    shutil.rmtree(root / "opt/licraft")

    run(*rpm, "--install", first)
    shutil.copy(ROOT / "config/licraft.service", root / "etc/systemd/system")
    for name, text in render_daily_units(["/opt/licraft/bin/licraft", "setup"]).items():
        (root / "etc/systemd/system" / name).write_text(text)
    run(*rpm, "--upgrade", second)
    assert (root / "calls").read_text() == "try-restart licraft.service\n"
    run_in_root(root, f"{PRELUDE}PATH=/usr/bin:$PATH{ONE_SERVER}")
    run_in_root(root, "cd /opt/licraft && sha256sum -cs SHA256SUMS")

    run(*rpm, "--erase", "licraft")
    for unit in ("licraft.service", "licraft-daily.timer"):
        assert f"disable --now {unit}\n" in (root / "calls").read_text()
    assert not (root / "opt/licraft").exists()
    assert not (root / "usr/bin/licraft").is_symlink()
