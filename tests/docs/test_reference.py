"""Check that the reference pages document everything that exists, and nothing that does not."""

import re

import click
import pytest
import yaml
from released import configuration, http_api

from docs import reference
from docs.reference import REFERENCE, load_generator
from licraft import client
from licraft.cli.main import cli


def read_page(name: str) -> str:
    return (REFERENCE / f"{name}.rst").read_text(encoding="utf-8")


def generate(name: str) -> str:
    return "\n\n".join(load_generator().GENERATORS[name]())


def test_the_hand_written_pages_match_the_code() -> None:
    assert reference.check_http_page(read_page("http")) == []
    assert reference.check_commands_page(read_page("commands")) == []


def test_every_generator_is_on_a_page() -> None:
    pages = "".join(page.read_text("utf-8") for page in REFERENCE.glob("*.rst"))
    assert {*re.findall(r"\.\. generated:: (\S+)", pages)} == load_generator().GENERATORS.keys()


def test_the_list_of_commands_is_current() -> None:
    expected = load_generator().write_command_list()
    assert "``licraft license install FILE``" in expected
    assert read_page("command-list") == expected, "run `python docs/_ext/reference_text.py`"


def test_the_python_page_has_every_public_name_of_the_client() -> None:
    named = re.findall(r"(?m)^\.\. (?:auto\w+|py:type):: (\w+)", read_page("python"))
    assert {*client.__all__} - {*named} == set()


def test_every_configuration_key_and_variable_is_described() -> None:
    text = generate("configuration")
    keys = re.findall(r"confval:: (\S+)", text)
    assert {*configuration.TRIED} - {*keys} == set()
    variables = {*configuration.VARIABLES}.union(*configuration.TOGETHER.values())
    page = text + read_page("configuration")
    assert [name for name in sorted(variables) if f"`{name}`" not in page] == []


def test_defaults_are_shown_as_they_are_written() -> None:
    defaults = {key.name: key.default for key in load_generator().list_config_keys()}
    keys = ("lease", "ttl", "notify.after", "expiry_grace", "join", "notify.mail.server", "pool")
    assert [defaults[key] for key in keys] == ["3s", "60s", "2m", "7d", "false", "localhost:25", ""]


def test_the_annotated_configuration_has_every_key() -> None:
    """A secret is either in the file or in a file of its own, so the example has only one."""
    example = yaml.safe_load((REFERENCE.parents[1] / "config/all-settings.yaml").read_text("utf-8"))
    missing = []
    for key in load_generator().list_config_keys():
        *path, last = key.name.split(".")
        section = example
        for name in path:
            section = section[name][0] if isinstance(section[name], list) else section[name]
        if not {last, f"{last}_file", last.removesuffix("_file")} & section.keys():
            missing.append(key.name)
    assert missing == ["notify.pagerduty.url"]


def test_every_route_and_field_is_on_a_page() -> None:
    endpoints, schemas = generate("endpoints"), generate("schemas")
    routes = {
        f"{verb.upper()} {path}" for verb, path in re.findall(r"http:(\w+):: (.+)", endpoints)
    }
    manifest = http_api.describe()
    assert routes == {name for name in manifest if " /" in name}
    sections = dict(re.findall(r"(?s)\.\. _schema-(\w+):(.*?)(?=\.\. _schema-|\Z)", schemas))
    for name in manifest.keys() & sections.keys():
        fields = manifest[name].keys() - {"values"}
        assert {*re.findall(r"(?m)^\* `(\w+)`: ", sections[name])} == fields, name
    assert len(manifest.keys() & sections.keys()) > 100


def test_wrong_problem_codes_are_reported() -> None:
    rule = "=======  ===\n"
    page = f"{rule}Status   Is\n{rule}400      ``invalid_request``\n409      ``none``\n{rule}"
    found = reference.check_http_page(page)
    assert {"409 no_seats is in no table", "409 none does not exist"} <= {*found}
    assert "400 invalid_request is in no table" not in found


@pytest.mark.parametrize(
    ("extra_text", "found"),
    [
        ("``licraft features``\n    ``--match P``\n\nElsewhere ``--no-wait``", []),
        ("``licraft status``\n    ``--wait S``", ["licraft status --wait does not exist"]),
        ("Give ``--wiat S``.", ["licraft --wiat does not exist"]),
    ],
)
def test_wrong_options_are_reported(extra_text: str, found: list[str]) -> None:
    errors = reference.check_commands_page(extra_text)
    assert "the exit status 3 is in no table" in errors
    assert [line for line in errors if "is in no table" not in line] == found


def test_each_option_has_a_help_text() -> None:
    assert [*reference.options_without_help(cli)] == []


def test_an_option_without_help_text_is_reported() -> None:
    options = [click.Option(["--bare"]), click.Option(["--documented"], help="A text.")]
    group = click.Group(commands=[click.Command("try", params=options)])
    assert [*reference.options_without_help(group)] == ["licraft try --bare"]
