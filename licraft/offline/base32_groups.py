"""Encoding of bytes as checksummed groups of characters that people can read aloud and type.

    EH2Q8 0KN4T 7XW1R

The alphabet is Crockford's base32: it has no I, L, O or U, and a typed I or L is read as 1, and O
as 0. The last character of each group is a check character. It detects a mistyped character, two
transposed characters, or a misplaced group, so that the error message can name the group.
"""

from __future__ import annotations

import re
from base64 import b32decode, b32encode
from collections import Counter
from collections.abc import Iterator

from licraft.errors import TextError

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
MAX_CHARS = 4096
GROUP_SIZE = 5
_GROUPS_PER_LINE = 6
_NUMBERS = len(ALPHABET)
"""How many positions of a group its check character tells apart."""

_RFC4648_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_SPELL = str.maketrans(_RFC4648_ALPHABET, ALPHABET)
_READ = str.maketrans(ALPHABET, _RFC4648_ALPHABET)
_LOOKALIKES = str.maketrans("OIL", "011")
_SEPARATORS = re.compile("[\\s\u2010-\u201f\u2212\u00ab\u00bb,;.:>|\"'`-]+")
"""The characters that people and email clients insert between groups."""


def encode_groups(data: bytes) -> str:
    """Encode bytes as short, checksummed groups of base32 characters that people can type."""
    letters = b32encode(data).decode().rstrip("=").translate(_SPELL)
    groups = [
        part + ALPHABET[_compute_check_value(number, part)]
        for number, part in enumerate(_chunk_string(letters, GROUP_SIZE - 1), start=1)
    ]
    return "\n".join(" ".join(line) for line in _chunk_list(groups, _GROUPS_PER_LINE))


def decode_groups(text: str) -> bytes:
    """Decode typed groups of base32 characters, such as `EH2Q8 0KN4T`, to bytes.

    The spaces or dashes between groups are optional. Raises TextError, which names a mistyped
    group.
    """
    words = _split_words(text)
    if all(len(word) == GROUP_SIZE for word in words[:-1]) and len(words[-1]) <= GROUP_SIZE:
        groups = words
    else:
        groups = list(_chunk_string("".join(words), GROUP_SIZE)) if len(words) == 1 else words
    for number, group in enumerate(groups, start=1):
        whole = len(group) == GROUP_SIZE or (number == len(groups) and 2 <= len(group) < GROUP_SIZE)
        if not whole or not _has_valid_check_character(number, group):
            raise TextError(f"group {number} is mistyped: {group[:20]}")
    letters = "".join(group[:-1] for group in groups).translate(_READ)
    try:
        return b32decode(letters + "=" * (-len(letters) % 8))
    except ValueError:
        raise TextError("the last group is missing") from None


def find_group_candidates(text: str) -> Iterator[str]:
    """Yield each run of words in pasted text that could be the encoded base32 groups.

    The groups may be surrounded by other words, as in an email. The last group may be short and so
    look like an ordinary word, which is why there can be several candidates. The most likely comes
    first.
    """
    words = _split_words(text)
    numbers = [_find_group_number(word) for word in words]
    # A correct group supports every earlier beginning that would give it its number.
    votes: Counter[int] = Counter()
    begin = most = 0
    for at, number in reversed(list(enumerate(numbers))):
        if number is not None:
            votes[(at + 1 - number) % _NUMBERS] += 1
        if number == 1 and votes[at % _NUMBERS] >= most:
            begin, most = at, votes[at % _NUMBERS]
    likeliest = words[begin:]
    yield " ".join(likeliest)
    groups = [
        place for place, number in enumerate(numbers[begin:], 1) if number == place % _NUMBERS
    ]
    for end in (groups[-1], groups[-1] + 1) if groups else ():
        yield " ".join(likeliest[:end])


def find_valid_runs(text: str) -> Iterator[str]:
    """Yield every run of correct groups. A reply may quote a longer text, such as the request."""
    words = _split_words(text)
    numbers = [_find_group_number(word) for word in words]
    end = 0
    for at, number in enumerate(numbers):
        # Deep inside a run, a first group only shows that the numbers have wrapped around.
        if number == 1 and end - at <= _NUMBERS:
            end = at
            while end < len(words) and numbers[end] == (end + 1 - at) % _NUMBERS:
                end += 1
            yield from (" ".join(words[at : end + more]) for more in (0, 1, -1))


def find_embedded_groups(text: str, count: int) -> list[str]:
    """Return the `count` groups with the most correct ones, whatever is between their characters.

    A mistyped group among them is "?". If there is more than one, the result is empty.
    """
    letters = "".join(filter(str.isalnum, "".join(_split_words(text))))[:MAX_CHARS]
    numbers = [_find_group_number(letters[at : at + GROUP_SIZE]) for at in range(len(letters))]
    correct = {at: number for at, number in enumerate(numbers) if number and number <= count}
    votes = Counter(at - GROUP_SIZE * (number - 1) for at, number in correct.items())
    begin = max(votes, key=votes.__getitem__, default=0)
    if votes[begin] < count - 1:
        return []
    places = enumerate(range(begin, begin + count * GROUP_SIZE, GROUP_SIZE), 1)
    return [letters[at : at + GROUP_SIZE] if correct.get(at) == n else "?" for n, at in places]


def _split_words(text: str) -> list[str]:
    if len(text) > MAX_CHARS:
        raise TextError(f"expected groups of {GROUP_SIZE} letters and digits, found a long text")
    words = _SEPARATORS.split(text.upper().translate(_LOOKALIKES))
    return [word for word in words if word] or [""]


def _find_group_number(word: str) -> int | None:
    """Return the position (modulo 32) at which a word is a correct full group, if there is one."""
    if len(word) != GROUP_SIZE or word.strip(ALPHABET):
        return None
    return _NUMBER_BY_DIFFERENCE[_compute_check_value(0, word[:-1]) ^ ALPHABET.index(word[-1])]


def _has_valid_check_character(number: int, group: str) -> bool:
    """Return whether the last character of a base32 group is its correct checksum.

    The checksum also depends on `number`, the group's position in the text.
    """
    known = all(letter in ALPHABET for letter in group)
    return known and ALPHABET[_compute_check_value(number, group[:-1])] == group[-1]


def _compute_check_value(number: int, part: str) -> int:
    """Compute a group's checksum in GF(32), giving each character position a different weight."""
    found = number % _NUMBERS
    for letter in part:
        found = _double_in_gf32(found) ^ ALPHABET.index(letter)
    return _double_in_gf32(found)


def _double_in_gf32(value: int) -> int:
    return value << 1 if value < 16 else (value << 1 & 31) ^ 5


# The checksum is linear, so a group's position adds the checksum of zeros at that position.
_NUMBER_BY_DIFFERENCE = {_compute_check_value(number, "0000"): number for number in range(_NUMBERS)}


def _chunk_string(text: str, size: int) -> Iterator[str]:
    return (text[at : at + size] for at in range(0, len(text), size))


def _chunk_list(groups: list[str], size: int) -> Iterator[list[str]]:
    return (groups[at : at + size] for at in range(0, len(groups), size))
