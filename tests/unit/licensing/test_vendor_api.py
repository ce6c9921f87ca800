"""`licraft.vendor`: what shops import to issue codes; its example runs, its import is light."""

import doctest
import subprocess
import sys

import pytest

import licraft.vendor


def test_the_example_of_the_documentation_runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = doctest.testmod(licraft.vendor, optionflags=doctest.FAIL_FAST)
    assert done.attempted > 10
    assert done.failed == 0
    assert sorted(path.name for path in (tmp_path / "keys").iterdir()) == [
        "vendor.key",
        "vendor.pub",
    ]


def test_everything_that_it_exports_is_there_and_documented():
    assert "make_code" in licraft.vendor.__all__
    for name in licraft.vendor.__all__:
        assert getattr(licraft.vendor, name).__doc__, name


@pytest.mark.gate
def test_import_loads_no_server_client_or_cli_modules():
    program = "import licraft.vendor, sys; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=30, check=True
    )
    loaded = set(done.stdout.split())
    assert "licraft.licensing.codes" in loaded
    heavy = {"asyncio", "click", "httpx", "pydantic", "pysyncobj", "rich", "starlette", "uvicorn"}
    assert loaded & heavy == set()
    packages = {name.split(".")[1] for name in loaded if name.startswith("licraft.")}
    assert packages == {"core", "errors", "licensing", "offline", "schema", "util", "vendor"}
    utilities = {name.split(".")[2] for name in loaded if name.startswith("licraft.util.")}
    assert utilities == {
        "atomic_files",
        "base64url",
        "delivered_text",
        "file_kinds",
        "pasted_codes",
        "plurals",
        "portable",
        "saved_email",
        "strict_yaml",
        "text_input",
        "value_parsing",
    }
    schemas = {name.split(".")[2] for name in loaded if name.startswith("licraft.schema.")}
    assert schemas == {
        "fields",
        "license_proofs",
        "license_updates",
        "licenses",
        "pool",
        "refusal_list",
        "servers",
    }
