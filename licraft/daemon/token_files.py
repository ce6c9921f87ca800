"""Loading of a server's access token files.

A file has one token per line. A line that looks like a heading or a comment would be an easy token
to guess, so it is ignored. The exception is a line that the server has accepted before, because
clients may have been using it for years. The SHA-256 digests of accepted tokens are stored in the
data directory, so that the exception survives a restart.
"""

import hashlib
import logging
import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from licraft.alerts.alerts import make_alert
from licraft.api.access import SharedTokens
from licraft.config.settings import TokenFiles
from licraft.errors import SettingsError, TextError
from licraft.replication.data_directory import JOURNAL_NAME
from licraft.schema.pool import Concern
from licraft.system.startup_retry import INTERACTIVE_TIMEOUT_S, NotYetAvailableError
from licraft.util.atomic_files import write_atomically
from licraft.util.text_input import find_heading_lines, parse_access_tokens, read_text

log = logging.getLogger("licraft")

ROLES = ("admin", "client")
_ACCEPTED_NAME = "accepted-tokens"
_TOKEN_PATTERN = re.compile(r"[\w-]{32,}")

type TruncationCheck = Callable[[str, Sequence[str]], bool]
"""Given the text of a token file and the tokens in use, returns whether the text is incomplete."""


@dataclass(frozen=True, slots=True)
class ParsedTokenFile:
    """The valid access tokens in one token file, and alerts about its suspicious lines.

    A line is suspicious if it looks like a heading or comment instead of a random token.
    """

    tokens: list[str]
    """The valid tokens, newest first. Several tokens are valid at once during a rotation."""
    ignored: list[Concern]
    """An alert for each heading-like line that is not accepted as a token."""
    guessable: list[Concern]
    """An alert for each heading-like line that is still accepted as a token."""


class AccessTokens:
    """The admin and client tokens that one server accepts, loaded from its token files."""

    def __init__(self, files: TokenFiles | None, data_dir: Path) -> None:
        """Read the admin and client token files.

        Raise SettingsError on failure. The error is retryable if a file is missing or empty.
        """
        self._paths = {"admin": files.admin, "client": files.client} if files else {}
        self._digests_path = data_dir / _ACCEPTED_NAME
        # Unlike `Path.exists`, this does not raise on an unreadable data_dir, which startup
        # reports.
        has_served = os.path.exists(data_dir / JOURNAL_NAME)
        self._accepted = _read_accepted_digests(self._digests_path) if has_served else set()
        """Digests of accepted tokens.

        None for data from a release that stored none and accepted any line.
        """
        self.files = {role: self._read_token_file(role) for role in self._paths}
        self._check_roles_share_no_token(self.files)
        if not has_served and (ignored := [a.text for f in self.files.values() for a in f.ignored]):
            raise SettingsError("tokens", ignored)

    @property
    def valid_tokens(self) -> SharedTokens | None:
        """The valid tokens, or None if the configuration has `tokens: none`."""
        if not self.files:
            return None
        admin = self.files["admin"].tokens
        client = self.files["client"].tokens
        return SharedTokens(
            frozenset(admin), frozenset(client), frozenset([*admin[1:], *client[1:]])
        )

    def alerts(self) -> list[Concern]:
        """Return an alert for each token file line that looks like a heading, not a token.

        Such a line is normally ignored. If the server has accepted it as a token before, it stays
        valid, and the alert warns that it is easy to guess.
        """
        return [each for file in self.files.values() for each in (*file.ignored, *file.guessable)]

    def reload(self, is_truncated: TruncationCheck | None = None) -> dict[str, SettingsError]:
        """Reload the admin and client token files, and return any errors by role.

        If a file has an error, the tokens previously loaded from it stay valid.
        """
        files = dict(self.files)
        errors = {}
        for role in self._paths:
            try:
                files[role] = self._read_token_file(role, is_truncated)
            except SettingsError as error:
                errors[role] = error
        try:
            self._check_roles_share_no_token(files)
        except SettingsError as error:
            return dict.fromkeys(self._paths, error) | errors
        self.files = files
        self.save_accepted_digests()
        return errors

    def save_accepted_digests(self) -> None:
        """Save the SHA-256 digests of the valid access tokens in the data directory.

        The server normally ignores a token file line that looks like a heading, because it would be
        an easy token to guess. But if the server has accepted that line as a token before, clients
        may depend on it, so it stays valid. The saved digests let the server recognize such lines
        after a restart.
        """
        accepted = {
            _hash_token(role, token) for role, f in self.files.items() for token in f.tokens
        }
        self._accepted = accepted
        if accepted != _read_accepted_digests(self._digests_path):
            try:
                write_atomically(self._digests_path, "\n".join(sorted(accepted)).encode())
            except OSError as error:
                log.warning("%s cannot be written: %s", self._digests_path, error.strerror)

    def _read_token_file(
        self, role: str, is_truncated: TruncationCheck | None = None
    ) -> ParsedTokenFile:
        path = self._paths[role]
        source = f"tokens.{role}"
        try:
            text = read_text(path)
            found = parse_access_tokens(text, str(path))
            odd = find_heading_lines(text, str(path))
        except TextError as error:
            problem = f"{error}; `licraft init` creates a token file"
            if not isinstance(error.__cause__, FileNotFoundError):
                raise SettingsError(source, [problem]) from error
            if _TOKEN_PATTERN.fullmatch(path.name):
                problem = "no such file: expected the name of a file, not the token itself"
            raise NotYetAvailableError(source, [problem], INTERACTIVE_TIMEOUT_S) from None
        if not found:
            raise NotYetAvailableError(
                source, [f"{path} is empty: expected an access token"], INTERACTIVE_TIMEOUT_S
            )
        if is_truncated and is_truncated(text, self.files[role].tokens):
            problem = f"{path} seems to end in the middle of a token: end the file with a newline"
            raise SettingsError(source, [problem])
        usable = found[: len(found) - len(odd)]  # Headings come last, in the order of their lines.
        ignored = []
        guessable = []
        for line, token in zip(odd, found[len(usable) :], strict=True):
            heading = f"line {line} of {path} looks like a heading"
            if self._accepted is None or _hash_token(role, token) in self._accepted:
                usable.append(token)
                text = (
                    f"{heading} but is accepted as an access token, which anyone could guess: "
                    "remove it"
                )
                guessable.append(make_alert("token_guessable", text, path=str(path), line=line))
            else:
                text = f"{heading} and is not accepted as an access token: remove it"
                text += ", or use `licraft token new` to create a token that cannot be guessed"
                ignored.append(make_alert("token_line_ignored", text, path=str(path), line=line))
        if not usable:
            raise SettingsError(source, [each.text for each in ignored])
        return ParsedTokenFile(list(dict.fromkeys(usable)), ignored, guessable)

    def _check_roles_share_no_token(self, files: dict[str, ParsedTokenFile]) -> None:
        if files and set(files["admin"].tokens) & set(files["client"].tokens):
            problem = (
                f"{self._paths['admin']} and {self._paths['client']} hold the same token, so "
                "every client could administer the pool: empty one of the files and run `licraft "
                "token new`"
            )
            raise SettingsError("tokens", [problem])


def ends_within_known_token(text: str, tokens: Sequence[str]) -> bool:
    """Return whether a token file's text ends with only the beginning of one of `tokens`."""
    last = text.rpartition("\n")[2].strip()
    return bool(last) and last not in tokens and any(token.startswith(last) for token in tokens)


def may_end_within_token(text: str, tokens: Sequence[str]) -> bool:
    """Return whether a token file's text ends with what may be the beginning of any token.

    A missing final newline alone is no evidence, because secret stores often write none.
    """
    last = text.rpartition("\n")[2].strip()
    return 0 < len(last) < min(map(len, tokens)) or ends_within_known_token(text, tokens)


def _read_accepted_digests(path: Path) -> set[str] | None:
    """Return the token digests that are stored at `path`.

    Return None if the file is missing, and an empty set if it is unreadable.
    """
    try:
        return set(path.read_text("ascii", "replace").split())
    except FileNotFoundError:
        return None
    except OSError:
        return set()


def _hash_token(role: str, token: str) -> str:
    return hashlib.sha256(f"{role} {token}".encode()).hexdigest()
