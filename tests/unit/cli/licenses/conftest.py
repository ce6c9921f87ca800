"""Fixtures that the tests of `licraft vendor` share."""

import pytest

from licraft.vendor import write_keys


@pytest.fixture
def key(tmp_path, monkeypatch):
    """A vendor's private key. Its key pair is in the current directory, which is temporary."""
    monkeypatch.chdir(tmp_path)
    return write_keys(tmp_path)


@pytest.fixture
def default_register(monkeypatch):
    """Make the commands record their sales in sales.csv."""
    monkeypatch.setenv("LICRAFT_VENDOR_REGISTER", "sales.csv")
