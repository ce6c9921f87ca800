"""User-supplied text decodes the same in any encoding, or the error names the file and line."""

import codecs
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.errors import LicenseError, TextError
from licraft.licensing.codes import read_code
from licraft.licensing.pasted_text import split_codes
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.strict_yaml import YamlError, read_yaml
from licraft.util.text_input import (
    decode_text,
    extract_pem,
    find_heading_lines,
    normalize_nfc,
    parse_access_tokens,
    read_text,
    repair_pasted_text,
)

WORDS = "pool: acme\nname: Zoë\n"


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (b"", "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
        (codecs.BOM_UTF32_LE, "utf-32-le"),
        (codecs.BOM_UTF32_BE, "utf-32-be"),
    ],
)
def test_the_same_words_are_read_however_they_were_saved(tmp_path, ending, mark, encoding):
    path = tmp_path / "file"
    path.write_bytes(mark + WORDS.replace("\n", ending).encode(encoding))
    assert read_text(path) == WORDS


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"a\r\nb\xe9\r\n", "x: line 2: not UTF-8 text: byte 0xe9"),
        (b"ann\n\0", "x: line 2: the character U+0000 is not"),
        (codecs.BOM_UTF8 + "ann\nŁukasz".encode("cp1250"), "x: line 2: not UTF-8 text: byte 0xa3"),
        (codecs.BOM_UTF16_LE + "a\rb".encode("utf-16-le")[:-1], "x: line 2: damaged or truncated"),
        (b"a" * 2049, "x: larger than 2 KiB"),
    ],
)
def test_non_text_file_is_refused_with_name_line_and_cause(data, said):
    with pytest.raises(TextError) as fault:
        decode_text(data, "x", 2048)
    assert str(fault.value).startswith(said)


def test_a_file_that_cannot_be_opened_says_why(tmp_path):
    with pytest.raises(TextError, match="none: cannot be read: No such file") as fault:
        read_text(tmp_path / "none")
    assert isinstance(fault.value.__cause__, FileNotFoundError)


# -- whatever it is -----------------------------------------------------------------------

PIECES = [
    *("LIC1.", "eyJ", "-----BEGIN ", "-----END ", "PUBLIC KEY", "-----", "-- ", "> ", "```", "=\n"),
    *(
        "\n",
        "\r\n",
        "\r",
        " ",
        "\t",
        "\u00a0",
        "\u200b",
        "\ufeff",
        "\u2014",
        "\u201c",
        "\0",
        "x" * 50,
    ),
    *("a: ", "- ", "[", "{", '"', "'", "\\", "#", "%", ":", "."),
]
KEY = f"-----BEGIN PRIVATE KEY-----{'x' * 190_000}-----END PRIVATE KEY-----"
written = st.lists(st.sampled_from(PIECES) | st.text(max_size=5), max_size=30).map("".join)


@given(
    st.binary(max_size=60)
    | st.builds(
        lambda text, encoding: text.encode(encoding, "replace"),
        written,
        st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252"]),
    )
)
def test_any_file_gives_text_or_an_error_with_its_name(data):
    try:
        text = decode_text(data, "x")
    except TextError as fault:
        said = str(fault)
    else:
        said = "x: a text"
        assert not {"\r", "\0"} & set(text)
        assert decode_text(text.encode(), "x") == text.removeprefix("\ufeff")
    assert said.startswith("x: ")
    assert said.isprintable()


@given(written)
def test_normalizing_preserves_the_line_count_and_finds_whole_blocks_only(text):
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    assert repair_pasted_text(text).count("\n") <= text.count("\n")
    assert extract_pem(extract_pem(text)) == extract_pem(text)
    assert extract_pem(text).count("-----BEGIN ") == extract_pem(text).count("-----END ")
    for part in split_codes(text):
        with suppress(LicenseError):
            read_code(part, ())
    with suppress(YamlError):
        read_yaml(text)


@pytest.mark.gate
@pytest.mark.parametrize(
    "piece", [*PIECES, "LIC1.a.", "LIC1.eyJ ", KEY, "x" * 50 + "\n", "a:\n", "> \n"]
)
def test_repetitive_text_causes_no_catastrophic_backtracking(piece):
    """A pattern that scans the rest of the text at each piece runs into the test timeout.

    It would take about 10**11 steps: longer pieces occur less often, so their text is longer.
    """
    size = min(int(450_000 * len(piece) ** 0.5), MAX_LICENSE_BYTES)
    text = piece * (size // len(piece))
    for read in (repair_pasted_text, extract_pem, split_codes):
        read(text)


TOKEN, OTHER = "0123456789abcdef" * 4, "fedcba9876543210" * 4


@pytest.mark.parametrize(
    ("text", "found", "odd"),
    [
        (f"{TOKEN}\n{OTHER}\n", [TOKEN, OTHER], []),
        (f"Administrator of ACME\n{TOKEN}", [TOKEN, "Administrator of ACME"], [1]),
        (f"{TOKEN}\n\nAdmin-Token\n{OTHER}", [TOKEN, OTHER, "Admin-Token"], [3]),
        (f"# {TOKEN}\n{OTHER}", [OTHER, f"# {TOKEN}"], [1]),
        ("secret", ["secret"], []),
        ("correct horse", ["correct horse"], [1]),
    ],
)
def test_a_heading_in_a_file_of_tokens_is_noticed(text, found, odd):
    """A program sends the first token."""
    assert (parse_access_tokens(text, "x.token"), find_heading_lines(text, "x.token")) == (
        found,
        odd,
    )


def test_combining_characters_are_composed():
    assert normalize_nfc("bu\u0308ro") == "b\u00fcro"
