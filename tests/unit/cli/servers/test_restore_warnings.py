"""A restore names the later changes by which usage can exceed the license."""

from types import SimpleNamespace

import pytest

from licraft.cli.backup.restore import _warn_of_unrestored_changes


@pytest.mark.parametrize("text", ["offline or renewed since", "`licraft site revoke` again"])
def test_a_restore_warns_of_renewals_and_revoked_sites(capsys, text):
    backup = SimpleNamespace(
        saved=SimpleNamespace(time="2020-01-01T00:00:00Z"),
        is_site=False,
        state=SimpleNamespace(sites={"lyon": None}),
        manifest=SimpleNamespace(administrators=[]),
    )
    _warn_of_unrestored_changes(backup, older_files=False)
    assert text in capsys.readouterr().err
