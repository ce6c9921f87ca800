"""The notification channel that sends email over SMTP."""

import smtplib
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate
from pathlib import Path
from typing import Literal

from licraft.system.notifications.messages import DeliveryError, NotificationMessage, describe_error
from licraft.system.notifications.network_helpers import TIMEOUT_S, read_secret, tls_context

DATA_TIMEOUT_S = 600.0
"""How long an SMTP server may take to accept a message. Timing out sooner causes duplicates (RFC
5321).
"""
_MAX_SUBJECT = 150
_MAX_REPLY = 150
_AUTHENTICATED = 235
_CONTINUE = 334

type _RecipientErrors = Mapping[str, tuple[int, bytes]]


class _LongTimeoutSmtp(smtplib.SMTP):
    """An SMTP client that uses a longer timeout for the DATA command than for other commands."""

    # The type stubs also accept other buffers, which `send_message` never passes.
    def data(self, msg: bytes | str) -> tuple[int, bytes]:  # type: ignore[override]
        assert self.sock is not None
        self.sock.settimeout(DATA_TIMEOUT_S)
        try:
            return super().data(msg)
        finally:
            if self.sock is not None:
                self.sock.settimeout(self.timeout)


class _LongTimeoutSmtps(_LongTimeoutSmtp, smtplib.SMTP_SSL):
    """An SMTP client with the longer DATA timeout and implicit TLS."""


@dataclass(frozen=True, slots=True)
class MailChannel:
    """A channel that emails notifications to a list of recipients through an SMTP server."""

    to: tuple[str, ...]
    sender: str
    host: str
    port: int
    security: Literal["none", "starttls", "tls"]
    user: str = ""
    password_file: Path | None = None
    ca_file: Path | None = None

    def send(self, message: NotificationMessage) -> None:
        """Email a notification. Raise DeliveryError on failure, even for only some recipients."""
        place = f"{self.host}:{self.port}"
        try:
            refusals = self._send_over_smtp(self._compose_email(message))
            is_sent = True
        except smtplib.SMTPRecipientsRefused as error:
            refusals = error.recipients
            is_sent = False
        except smtplib.SMTPResponseException as error:
            reason = f"{place}: {_format_smtp_reply(error.smtp_code, error.smtp_error)}"
            raise DeliveryError(reason, is_permanent=error.smtp_code >= 500) from None
        except (OSError, ValueError) as error:
            raise DeliveryError(f"{place}: {describe_error(error)}") from None
        if not refusals:
            return
        final = {to: reply for to, reply in refusals.items() if reply[0] >= 500}
        # After a 421 reply the mail is not sent, even to the recipients that were accepted.
        retry_to = tuple(to for to in (refusals if is_sent else self.to) if to not in final)
        raise DeliveryError(
            f"{place}: {_format_recipient_errors(refusals)}",
            is_permanent=not retry_to,
            retry_to=retry_to,
            refused=f"{place}: {_format_recipient_errors(final)}" if final else "",
        )

    def _compose_email(self, message: NotificationMessage) -> bytes:
        mail = EmailMessage(SMTP.clone(cte_type="7bit"))
        mail["Subject"] = f"licraft {message.pool}: {message.headline}"[:_MAX_SUBJECT]
        mail["From"] = f"licraft <{self.sender}>"
        mail["To"] = ", ".join(self.to)
        mail["Date"] = formatdate()
        mail["Message-ID"] = f"<{''.join(filter(_is_message_id_character, message.id))}@licraft>"
        mail["Auto-Submitted"] = "auto-generated"
        mail.set_content(
            f"{message.body}\n"
            f"Since {min(alert.since for alert in message.alerts)}.\n"
            f"Sent by server {message.server} of the pool {message.pool}.\n"
            f"Run `licraft status`{message.link and f' or open {message.link}'} for the current "
            "state.\n",
            cte="quoted-printable",
        )
        return mail.as_bytes()

    def _send_over_smtp(self, mail: bytes) -> _RecipientErrors:
        if self.security == "tls":
            context = tls_context(self.ca_file)
            smtp: smtplib.SMTP = _LongTimeoutSmtps(
                self.host, self.port, timeout=TIMEOUT_S, context=context
            )
        else:
            smtp = _LongTimeoutSmtp(self.host, self.port, timeout=TIMEOUT_S)
        with closing(smtp):
            smtp.ehlo_or_helo_if_needed()
            if self.security == "starttls":
                if not smtp.has_extn("starttls"):
                    raise DeliveryError(
                        f"{self.host}:{self.port} does not offer STARTTLS; for a relay without"
                        " encryption, set `notify.mail.security: none`"
                    )
                smtp.starttls(context=tls_context(self.ca_file))
                smtp.ehlo()
            if self.password_file is not None:
                _log_in_to_smtp_server(
                    smtp, self.user, read_secret(self.password_file, "password_file")
                )
            refusals = smtp.sendmail(self.sender, self.to, mail)
            with suppress(OSError):  # The email is already accepted, even if QUIT fails.
                smtp.quit()
            return refusals


def _log_in_to_smtp_server(smtp: smtplib.SMTP, user: str, password: str) -> None:
    """Log in to an SMTP server, supporting credentials in UTF-8 (RFC 4616).

    The `login` method of smtplib cannot send such credentials.
    """
    if f"{user}{password}".isascii():
        smtp.login(user, password)
        return
    if "PLAIN" in smtp.esmtp_features.get("auth", "").upper().split():
        code, reply = smtp.docmd("AUTH", "PLAIN " + _encode_base64(f"\0{user}\0{password}"))
    else:
        code, reply = smtp.docmd("AUTH", "LOGIN")
        for response in (user, password):
            if code == _CONTINUE:
                code, reply = smtp.docmd(_encode_base64(response))
    if code != _AUTHENTICATED:
        raise smtplib.SMTPAuthenticationError(code, reply)


def _encode_base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def _is_message_id_character(character: str) -> bool:
    return character.isascii() and (character.isalnum() or character in "._-")


def _format_smtp_reply(code: int, text: bytes | str) -> str:
    shown = text.decode(errors="replace") if isinstance(text, bytes) else text
    return f"{code} {shown[:_MAX_REPLY]}"


def _format_recipient_errors(refusals: _RecipientErrors) -> str:
    return "; ".join(
        f"{to} was {'refused' if code >= 500 else 'deferred'} ({_format_smtp_reply(code, text)})"
        for to, (code, text) in refusals.items()
    )
