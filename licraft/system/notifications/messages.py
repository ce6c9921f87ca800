"""The notification data model, the channel interface, and the sanitizing of notification text."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Literal, Protocol

from licraft.util.text_input import to_safe_line

NotificationState = Literal["begun", "over", "advice"]
"""Whether alerts were raised (`begun`), resolved (`over`) or are advisory (`advice`).

Commands and webhooks receive these values, so they cannot change.
"""

TEST_CODE = "test"
_MAX_TEXT = 1000
_SEVERITIES = ("info", "warning", "critical")

_ZERO_WIDTH_SPACE = "\u200b"
"""An invisible character that stops a chat service from recognizing a mention or a link."""
_LOOKALIKES = str.maketrans("<>*~`", "\u2039\u203a\u2217\u223c'")
_MARKUP_TRIGGERS = re.compile(r"[@#&$\]{\\]|:(?=[/\w+-]*[/:])")
"""Matches the start of a mention, hashtag, entity, formula, link, template or emoji."""
_EMPHASIS = re.compile(r"(?<![^\W_])_|_(?![^\W_])")
_DOMAIN_DOT = re.compile(r"(?<=\w)\.(?=[^\W\d_]{2})")


class DeliveryError(Exception):
    """A failure to deliver a notification to all its recipients. The text contains no secrets."""

    def __init__(
        self,
        reason: str,
        *,
        is_permanent: bool = False,
        retry_after_s: float = 0.0,
        retry_to: tuple[str, ...] = (),
        refused: str = "",
    ) -> None:
        super().__init__(to_safe_line(reason)[:_MAX_TEXT])
        self.is_permanent = is_permanent
        """Whether the failure is permanent, so that a retry is pointless."""
        self.retry_after_s = retry_after_s
        """How long the receiver asked the sender to wait before retrying."""
        self.retry_to = retry_to
        """The email recipients to retry, if only some of them need a retry."""
        self.refused = to_safe_line(refused)[:_MAX_TEXT]
        """The part of the reason that names permanently rejected email recipients."""


@dataclass(frozen=True, slots=True)
class NotifiedAlert:
    """One alert within a notification. The field names are part of the webhook's JSON body.

    Text fields are sanitized, because they may contain user names.
    """

    id: str
    """A deduplication ID: if the same notification is sent twice, it has the same ID."""
    key: str
    """The ID of the underlying problem, shared by an alert and its resolution."""
    text: str
    since: str
    """When the alert was raised, in UTC."""
    time: str
    """When the alert was raised or resolved, whichever this notification reports."""
    code: str = ""
    subject: str = ""
    severity: str = "warning"
    params: Mapping[str, str | int | float] = field(default_factory=dict)
    fix: str = ""
    details: str = ""
    """For a resolved alert, what happened while it lasted; may be empty."""

    def __post_init__(self) -> None:
        for name in ("text", "code", "subject", "fix", "details"):
            object.__setattr__(self, name, sanitize_line(getattr(self, name)))
        params = {k: sanitize_line(v) if isinstance(v, str) else v for k, v in self.params.items()}
        object.__setattr__(self, "params", params)


@dataclass(frozen=True, slots=True)
class NotificationMessage:
    """A notification about one or more alerts, listed with the most severe first.

    Either all of the alerts are resolved, or none is.
    """

    pool: str
    server: str
    """The name of the server that sends the notification."""
    state: NotificationState
    alerts: tuple[NotifiedAlert, ...]
    public_url: str = ""

    def __post_init__(self) -> None:
        object.__setattr__(self, "pool", sanitize_line(self.pool))
        ordered = sorted(self.alerts, key=lambda alert: -_severity_rank(alert.severity))
        object.__setattr__(self, "alerts", tuple(ordered))

    @property
    def id(self) -> str:
        """An ID derived from the alerts' IDs, so it is the same whichever server sends them."""
        first, *others = ids = sorted(alert.id for alert in self.alerts)
        return f"{first}.{sha256(' '.join(ids).encode()).hexdigest()[:16]}" if others else first

    @property
    def link(self) -> str:
        """The URL of the web UI, or "" if the pool has no public URL."""
        return self.public_url and f"{self.public_url}/"

    @property
    def is_resolved(self) -> bool:
        """Whether the alerts are resolved."""
        return self.state == "over"

    @property
    def severity(self) -> str:
        """The highest severity of the alerts."""
        return self.alerts[0].severity

    @property
    def text(self) -> str:
        """The alerts' texts, one per line."""
        return "\n".join(alert.text for alert in self.alerts)

    @property
    def lines(self) -> list[str]:
        """One line of text per alert, prefixed with `RESOLVED:` if the alerts are resolved."""
        return [f"{'RESOLVED: ' if self.is_resolved else ''}{alert.text}" for alert in self.alerts]

    @property
    def headline(self) -> str:
        """A one-line summary: the first alert and the number of further alerts."""
        more = len(self.alerts) - 1
        return f"{self.lines[0]} (and {more} more)" if more else self.lines[0]

    @property
    def fix_commands(self) -> list[str]:
        """The commands that fix the alerts, without duplicates."""
        return [] if self.is_resolved else list(dict.fromkeys(a.fix for a in self.alerts if a.fix))

    @property
    def body(self) -> str:
        """The alerts, their details and their fixes as plain text."""
        fixes = [f"Fix: {fix}" for fix in self.fix_commands]
        return "".join(f"{line}\n" for line in (*self.lines, *self._detail_lines, *fixes))

    @property
    def _detail_lines(self) -> list[str]:
        return [f"Details: {alert.details}" for alert in self.alerts if alert.details]

    def chat_text(self, max_chars: int) -> str:
        """Format the notification for a chat service, with mentions and markup neutralized."""
        title = neutralize_markup(f"licraft {self.pool}:")
        fixes = _take_lines_that_fit(
            [f"Fix: `{_escape_for_code_span(fix)}`" for fix in self.fix_commands], max_chars // 4
        )
        lines = [f"- {neutralize_markup(line)}" for line in self.lines]
        omitted = "- and {} more: run `licraft status`"
        details = _take_lines_that_fit(
            list(map(neutralize_markup, self._detail_lines)), max_chars // 4
        )
        footer = [*details, *fixes, *filter(None, [self.link])]
        room = max_chars - sum(len(line) + 3 for line in (title, omitted, *footer))
        shown = _take_lines_that_fit(lines, room) or [lines[0][:room]]
        if len(shown) < len(lines):
            shown.append(omitted.format(len(lines) - len(shown)))
        return "\n\n".join([title, "\n".join(shown), *footer])


class NotificationChannel(Protocol):
    """The interface of a notification channel, such as email or a webhook."""

    def send(self, message: NotificationMessage) -> None:
        """Send a notification. Raises DeliveryError."""
        ...


def deliver(channel: NotificationChannel, message: NotificationMessage) -> DeliveryError | None:
    """Make one attempt to send a notification, and return the error, if any."""
    try:
        channel.send(message)
    except DeliveryError as error:
        return error
    except Exception as error:  # noqa: BLE001  # A bug in one channel must not stop its queue.
        # The exception's text could quote a secret.
        return DeliveryError(f"unexpected {type(error).__name__}")
    return None


def make_test_notification(
    pool: str, server: str, now: str, public_url: str = ""
) -> NotificationMessage:
    """Return the test notification that `licraft notify` sends."""
    id = f"{pool}.test.{''.join(filter(str.isdigit, now))}"
    text = f"test notification from server {server}"
    alert = NotifiedAlert(id, id, text, now, now, TEST_CODE, "", "info")
    return NotificationMessage(pool, server, "begun", (alert,), public_url)


def sanitize_line(text: str) -> str:
    """Reduce text to one printable line that is safe to put in an email header.

    RFC 2047 encoded words (`=?...?=`) are broken up, because email clients would decode them.
    """
    return to_safe_line(text[:_MAX_TEXT]).replace("=?", "= ?")


def neutralize_markup(text: str) -> str:
    """Alter a line so that Slack, Teams and Mattermost do not interpret it as markup.

    Escaping is not enough, because these services have no escape syntax in common.
    """
    text = _MARKUP_TRIGGERS.sub(rf"\g<0>{_ZERO_WIDTH_SPACE}", text.translate(_LOOKALIKES))
    words = _EMPHASIS.sub("\uff3f", text).split(" ")
    # Leave file paths alone: they are not turned into links, and should survive copy and paste.
    return " ".join(
        w if w.startswith("/") else _DOMAIN_DOT.sub(f".{_ZERO_WIDTH_SPACE}", w) for w in words
    )


def describe_error(error: BaseException) -> str:
    """Return the reason for a network or file error as a single line."""
    return to_safe_line(getattr(error, "strerror", None) or str(error) or type(error).__name__)


def _escape_for_code_span(command: str) -> str:
    """Make a shell command safe to put in a Markdown code span.

    The command is returned unchanged unless it could contain markup.
    """
    return command if re.fullmatch(r"[\w ./=,'\"-]*", command) else neutralize_markup(command)


def _take_lines_that_fit(lines: list[str], max_chars: int) -> list[str]:
    """Return as many leading lines as fit into `max_chars`."""
    for count, line in enumerate(lines):
        max_chars -= len(line) + 1
        if max_chars < 0:
            return lines[:count]
    return lines


def _severity_rank(severity: str) -> int:
    return _SEVERITIES.index(severity) if severity in _SEVERITIES else 1
