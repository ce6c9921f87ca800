"""A restore names the later changes by which usage can exceed the license."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from licraft.cli.backup.restore import print_losses


@pytest.mark.parametrize("text", ["offline or renewed since", "`licraft site revoke` again"])
def test_a_restore_warns_of_renewals_and_revoked_sites(capsys, text):
    backup = SimpleNamespace(
        time=datetime(2020, 1, 1, tzinfo=UTC),
        is_site=False,
        state=SimpleNamespace(sites={"lyon": None}, administrators={}),
    )
    print_losses(backup, has_newer_files=True)
    assert text in capsys.readouterr().err
