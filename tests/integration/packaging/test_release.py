"""`make release` builds every download of one commit, with checksums and bills of materials."""

import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from support.external.sbom import load_valid_sbom

from licraft import __version__

ROOT = Path(__file__).resolve().parents[3]
SERVER = "generic/libsodium generic/openblas generic/openssl npm/preact pypi/pysyncobj"
CLIENT = "generic/libsodium generic/zig"
DOWNLOADS = {
    "licraft-*-linux-aarch64.tar.gz": f"{SERVER} conda/python pypi/mypy",
    "licraft-*-linux-x86_64.tar.gz": f"{SERVER} conda/python pypi/mypy",
    "licraft-*-windows-x86_64.zip": f"{SERVER} conda/python pypi/distlib",
    "licraft-*.aarch64.rpm": f"{SERVER} conda/python pypi/mypy",
    "licraft-*.x86_64.rpm": f"{SERVER} conda/python pypi/mypy",
    "licraft_*_amd64.deb": f"{SERVER} conda/python pypi/mypy",
    "licraft_*_arm64.deb": f"{SERVER} conda/python pypi/mypy",
    "licraft-helm-*.tgz": "",
    "licraft-manual-*.tar.gz": "npm/normalize.css pypi/furo pypi/sphinx",
    f"licraft-{__version__}.tar.gz": "npm/preact",
    "licraft-*.whl": "npm/preact",
    "licraft_client-*.whl": "",
    "licraft-cpp-*.tar.gz": f"{CLIENT} generic/mingw-w64",
    "licraft-go-*.tar.gz": CLIENT,
    "licraft-[0-9]*.tgz": CLIENT,
    "*.crate": CLIENT,
    "*[0-9].jar": CLIENT,
    "*-javadoc.jar": "npm/jquery npm/jquery-ui",
    "*.nupkg": CLIENT,
}
"""The pattern of each download, and some components that its bill of materials must name."""


def build_release(clone):
    return subprocess.run([clone / "packaging/release"], capture_output=True, text=True)


@pytest.fixture
def clone(tmp_path):
    if not (ROOT / ".git").exists():
        pytest.skip("needs the Git history")
    subprocess.run(["git", "clone", "--quiet", "--shared", ROOT, tmp_path / "clone"], check=True)
    (tmp_path / "clone/.venv").symlink_to(sys.prefix)
    return tmp_path / "clone"


@pytest.mark.gate
def test_only_a_commit_is_released(clone):
    (clone / "README.rst").write_text("changed")
    assert "uncommitted changes" in build_release(clone).stderr
    shutil.rmtree(clone / ".git")
    assert "in a Git clone" in build_release(clone).stderr
    assert not (clone / "dist").exists()


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_every_download_has_a_checksum_and_a_bill_of_materials(clone):
    (clone / "config/untracked.key").write_text("secret")
    done = build_release(clone)
    assert done.returncode == 0, done.stdout + done.stderr
    (release,) = (clone / "dist").iterdir()
    assert [pattern for pattern in DOWNLOADS if not any(release.glob(pattern))] == []
    assert release.name == f"licraft-{__version__}-{(release / 'COMMIT').read_text()[:8]}"

    checked = subprocess.check_output(["sha256sum", "-c", "SHA256SUMS"], cwd=release, text=True)
    names = {line.removesuffix(": OK") for line in checked.splitlines()}
    assert names == {file.name for file in release.iterdir()} - {"SHA256SUMS"}
    for name in names - {"COMMIT"}:
        if not name.endswith(".cdx.json"):
            load_valid_sbom(release / name)
    for pattern, expected in DOWNLOADS.items():
        (download,) = release.glob(pattern)
        assert {*expected.split()} <= {*load_valid_sbom(download)}, download.name
    with tarfile.open(release / f"licraft-{__version__}.tar.gz") as source:
        assert not [name for name in source.getnames() if "untracked" in name]
    assert "exists" in build_release(clone).stderr
