"""A released configuration starts today's license server, with the same meaning."""

from pathlib import Path
from typing import Any

import pytest
import yaml

import licraft.client
from licraft.cli.main import main
from licraft.errors import PoolUnavailable
from released import configuration, text

RELEASED: configuration.Manifest = text.read("configuration")
ANNOTATED = Path(__file__).parents[3] / "config/all-settings.yaml"


def test_configurations_and_variables_mean_what_they_did() -> None:
    assert configuration.broken(RELEASED, configuration.describe()) == []


def test_every_key_of_the_annotated_configuration_is_tried() -> None:
    tried = {key.partition(".")[0] for key in configuration.TRIED}
    assert yaml.safe_load(ANNOTATED.read_text()).keys() == tried


@pytest.mark.parametrize(
    ("before", "now", "is_kept"),
    [
        ({"gives": ["2.0"]}, {"gives": ["2.0"]}, True),
        ({"gives": ["2.0"]}, {"gives": ["0.5", "2.0"]}, True),
        ({"refused": True}, {"gives": ["2.0"]}, True),
        ({"gives": ["2.0"]}, {"refused": True}, False),
        ({"gives": ["2.0"]}, {"gives": ["2000"]}, False),
        ({"gives": ["2.0"]}, {"gives": []}, False),  # it has become the default
        ({"gives": []}, {"gives": ["3.0"]}, False),  # it was the default
    ],
)
def test_a_changed_meaning_is_detected(
    before: dict[str, Any], now: dict[str, Any], is_kept: bool
) -> None:
    found = configuration.broken({"lease": {"lease: 2s": before}}, {"lease": {"lease: 2s": now}})
    assert (found == []) is is_kept


def test_the_commands_find_the_pool_and_its_token_in_the_environment(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    found: list[Any] = []

    def client(*arguments: Any, **options: Any) -> None:
        found.extend((options["connection"].urls, options["connection"].token))
        raise PoolUnavailable("nobody is there")

    monkeypatch.setattr(licraft.client, "Client", client)
    monkeypatch.setenv("LICRAFT_SERVERS", "http://alpha:7700,7701@beta")
    monkeypatch.setenv("LICRAFT_TOKEN", "the token")
    with pytest.raises(SystemExit) as ended:
        main(["status"])
    assert ended.value.code == 3
    assert found == [("http://alpha:7700", "http://beta:7701"), "the token"]


def test_the_vendor_commands_find_the_passphrase_in_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LICRAFT_VENDOR_PASSPHRASE", "correct horse")
    with pytest.raises(SystemExit) as ended:
        main(["vendor", "keygen", str(tmp_path / "keys")])
    assert ended.value.code == 0
    assert b"ENCRYPTED" in (tmp_path / "keys/vendor.key").read_bytes()
