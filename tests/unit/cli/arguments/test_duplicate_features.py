"""A feature that is given twice must not silently lose one of its counts."""

import pytest
from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.cli.slurm.job_booking import parse_license_request


@pytest.mark.parametrize(
    "words",
    [
        ["booking", "make", "j", "cad=2", "cad=1"],
        ["booking", "make", "j", "cad", "sim=3", "cad"],
        ["demo", "--feature", "cad=2", "--feature", "cad=1"],
    ],
)
def test_a_feature_that_is_named_twice_is_refused(words, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(cli, words)
    assert result.exit_code == 2
    assert "'cad' is given twice" in result.output


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("cad@licraft:2,cad:1", {"cad": 3}),
        ("cad,cad,sim", {"cad": 2, "sim": 1}),
        ("CAD:1,cad@licraft:1,cad@other:9", {"cad": 2}),
        ("cad:0,cad:1", {"cad": 1}),
    ],
)
def test_slurm_adds_up_what_a_job_names_twice(text, found):
    """A job that names a feature twice needs both numbers."""
    assert parse_license_request(text, "licraft") == found
