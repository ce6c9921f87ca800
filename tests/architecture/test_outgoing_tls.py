"""One function creates the TLS context of every outgoing connection, so all trust a CA alike."""

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "licraft"
ALLOWED = ["util/outgoing_tls.py: SSLContext", "util/outgoing_tls.py: create_private_context"]
FACTORIES = {"SSLContext", "create_default_context", "_create_unverified_context"}
FACTORIES |= {"load_default_certs"}  # On Windows, it also trusts all intermediate CAs.
FACTORIES |= {"StandardContext", "create_private_context"}
DEFAULT_TO_OWN_CONTEXT = {"HTTPSConnection", "HTTPSHandler", "SMTP_SSL", "starttls", "urlopen"}


def find_contexts(source):
    """Yield each call that creates a client's context, or lets a library create one."""
    if not any(word in source for word in ("ssl", *FACTORIES, *DEFAULT_TO_OWN_CONTEXT)):
        return  # Parsing every module takes seconds.
    for call in ast.walk(ast.parse(source)):
        if not isinstance(call, ast.Call):
            continue
        name = getattr(call.func, "attr", None) or getattr(call.func, "id", None)
        options = {each.arg: each.value for each in call.keywords}
        if name in FACTORIES:
            purpose = [ast.unparse(each) for each in call.args[:1]]
            if purpose not in (["ssl.PROTOCOL_TLS_SERVER"], ["ssl.Purpose.CLIENT_AUTH"]):
                yield name
        elif (name in DEFAULT_TO_OWN_CONTEXT and "context" not in options) or (
            getattr(options.get("ssl"), "value", None) is True
        ):
            yield name


def test_only_one_function_creates_outgoing_contexts():
    found = [
        f"{path.relative_to(PACKAGE)}: {name}"
        for path in sorted(PACKAGE.rglob("*.py"))
        for name in find_contexts(path.read_text("utf-8"))
    ]
    assert found == ALLOWED


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("ssl.create_default_context(cafile=ca)", True),
        ("SSLContext(ssl.PROTOCOL_TLS_CLIENT)", True),
        ("context.load_default_certs()", True),
        ("HTTPSConnection(host)", True),
        ("smtp.starttls()", True),
        ("asyncio.open_connection(host, ssl=True)", True),
        ("ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)", False),
        ("smtp.starttls(context=context)", False),
    ],
)
def test_the_check_finds_each_way_to_get_another_context(source, is_found):
    assert bool(list(find_contexts(source))) == is_found


def test_only_one_module_lists_the_cas_of_a_context():
    """The contexts of `truststore` raise NotImplementedError."""
    found = [path.name for path in PACKAGE.rglob("*.py") if b".get_ca_certs(" in path.read_bytes()]
    assert found == ["outgoing_tls.py"]
