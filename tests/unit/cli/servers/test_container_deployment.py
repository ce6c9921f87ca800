"""What `licraft deploy` runs on a machine whose server is in a container."""

from base64 import b64encode
from datetime import UTC, datetime

import pytest

from licraft.cli.deploy.targets import DeployAction, InstalledTarget
from licraft.provisioning.pool_directory import read_servers
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files

INSPECTED = ["sums", "records", "unit:licraft", "unit:licraft-alpha", "container", "docker"]


class RecordingShell:
    login = "alpha"

    def __init__(self, **facts):
        self.facts = dict.fromkeys(INSPECTED, "") | facts | {"has": "/opt/licraft/compose.yaml"}
        self.scripts = []

    def run(self, script):
        self.scripts.append(script)
        return "".join(
            f"licraft {k} {b64encode(v.encode()).decode()}\n" for k, v in self.facts.items()
        )


@pytest.mark.parametrize("action", [DeployAction.START, DeployAction.RESTART])
@pytest.mark.parametrize(
    ("program", "version", "is_podman"),
    [
        ("docker", "Docker version 28.2.2", False),
        ("docker", "podman version 4.3.1", True),
        ("podman-compose", "", True),
    ],
)
def test_only_podman_is_told_to_always_start_the_server_at_boot(
    tmp_path, action, program, version, is_podman
):
    """Podman 4 skips `unless-stopped`. With `always`, Docker would start a retired server."""
    write_new_pool_files(
        tmp_path, PlannedPool("acme", plan_local_servers(3, 7700)), datetime.now(UTC)
    )
    shell = RecordingShell(engines=f"/usr/bin/{program}\n", docker=version)
    InstalledTarget(read_servers(tmp_path)[0], shell, shared=False).apply_action(action)
    *earlier, start = shell.scripts[-1].splitlines()
    assert start.endswith("compose --profile machine up --detach server")
    assert start.startswith("RESTART_POLICY=always ") == is_podman
    assert any("systemctl enable podman-restart" in line for line in earlier) == is_podman
