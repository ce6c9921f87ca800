"""The parts of emails that the standard library wrote."""

from email import policy
from email.message import EmailMessage

import pytest

from licraft.util.saved_email import decode_email_parts

FILE = f"-----BEGIN X-----\nGrüße = {'long ' * 30}line\n-----END X-----\n"


def write_email(attachment, **how) -> bytes:
    mail = EmailMessage(policy.SMTP)
    mail.set_content("Thank you.")
    mail.add_attachment(attachment, filename="file", **how)
    return bytes(mail)


@pytest.mark.parametrize("encoding", ["base64", "quoted-printable", "8bit"])
def test_an_attachment_is_recovered_also_from_an_attached_email(encoding):
    mail = write_email(FILE, cte=encoding)
    for content in (mail, write_email(mail, maintype="application", subtype="octet-stream")):
        body, *_, attachment = decode_email_parts(content)
        assert (body, attachment.replace(b"\r", b"")) == (b"Thank you.\n", FILE.encode())


def test_a_truncated_email_keeps_its_complete_parts():
    mail = write_email(FILE.encode(), maintype="text", subtype="plain")
    for length in range(mail.rindex(b"Content-Type"), len(mail)):
        assert decode_email_parts(mail[:length])[0] == b"Thank you.\n"
    assert decode_email_parts(FILE.encode()) == []


def test_every_message_of_a_mailbox_is_read():
    mailbox = b"".join(b"From - today\r\n" + write_email(text) + b"\r\n" for text in ("one", "two"))
    assert [part.strip() for part in decode_email_parts(mailbox)[1::2]] == [b"one", b"two"]
