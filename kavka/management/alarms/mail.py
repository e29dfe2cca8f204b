"""Delivery of one email by SMTP."""

import smtplib
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing, suppress
from email.header import Header
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate, make_msgid
from typing import Final, NamedTuple

from kavka.management.alarms.channels import Mail
from kavka.runtime.addresses import split_address
from kavka.runtime.control_characters import escape_line, escape_text
from kavka.runtime.host_name import reverse_host_name
from kavka.runtime.texts import tr
from kavka.runtime.tls_defaults import default_context

_LINE_MAX: Final = 76  # of encoded text, in a body (RFC 2045) and in a header (RFC 2047)
# Not every server accepts 8-bit text.
_POLICY: Final = SMTP.clone(max_line_length=_LINE_MAX, cte_type="7bit", refold_source="none")
_QUIT_SECONDS: Final = 5.0
_AUTHENTICATED: Final = 235
_PERMANENT: Final = 500
_REPLY_CHARACTERS_MAX: Final = 200


class Reply(NamedTuple):
    """An SMTP server's negative reply."""

    code: int
    text: bytes | str

    @property
    def is_permanent(self) -> bool:
        """Whether the server would give the same reply to another attempt."""
        return self.code >= _PERMANENT

    def __str__(self) -> str:
        text = self.text if isinstance(self.text, str) else self.text.decode(errors="replace")
        return f"{self.code} {' '.join(text.split())[:_REPLY_CHARACTERS_MAX]}"


def compose(target: Mail, subject: str, text: str) -> EmailMessage:
    """Build an email. Raises ValueError."""
    mail = EmailMessage(_POLICY)
    _set_subject(mail, escape_line(" ".join(subject.split()))[:200])
    try:
        mail["From"] = target.sender
        mail["To"] = ", ".join(target.recipients)
        mail["Message-ID"] = make_msgid(domain=target.sender.rpartition("@")[2].rstrip(">"))
    except Exception:  # the header parser raises errors of many types, such as AttributeError
        raise ValueError(tr("an email address is malformed")) from None
    mail["Date"] = formatdate(localtime=True)
    mail["Auto-Submitted"] = "auto-generated"  # suppresses out-of-office replies (RFC 3834)
    mail.set_content(escape_text(text.replace("\r\n", "\n")))
    return mail


def _set_subject(mail: EmailMessage, subject: str) -> None:
    # A reader would decode "=?" as an encoded word. Plain text stays on one line, because some mail
    # clients hide a folded subject.
    if not subject.isascii() or "=?" in subject:
        subject = Header(subject, "utf-8", _LINE_MAX, header_name="Subject").encode()
    mail.set_raw("Subject", subject)


def submit(
    target: Mail, mail: EmailMessage, recipients: Sequence[str], timeout: float
) -> dict[str, Reply]:
    """Send ``mail``, and return the recipients that the server refused, each with the reply.

    ``timeout`` limits each wait for the server. *Blocks*. Raises OSError if nobody got the mail.
    """
    try:
        with closing(_connect(target, timeout)) as server:
            if target.security == "starttls":
                server.starttls(context=default_context())
            if target.user is not None:
                _log_in(server, target.user, target.password or "")
            refused = server.send_message(mail, to_addrs=recipients)
            # The server has taken the mail, so a failure from here on must not cause a retry.
            with suppress(OSError):
                if server.sock is not None:
                    server.sock.settimeout(_QUIT_SECONDS)
                    server.quit()
    except smtplib.SMTPRecipientsRefused as error:
        raise OSError(describe_refusals(_replies(error.recipients))) from None
    except smtplib.SMTPResponseException as error:
        reply = Reply(error.smtp_code, error.smtp_error)
        raise OSError(tr("the server responded with %(status)s", status=reply)) from None
    return _replies(refused)


def describe_refusals(refused: dict[str, Reply]) -> str:
    """Name each refused recipient and the server's reply."""
    recipients = ", ".join(f"{address} ({reply})" for address, reply in refused.items())
    return tr("the mail server refused %(recipients)s", recipients=recipients)


def _replies(refused: dict[str, tuple[int, bytes]]) -> dict[str, Reply]:
    return {address: Reply(code, text) for address, (code, text) in refused.items()}


def _connect(target: Mail, timeout: float) -> smtplib.SMTP:
    host, port = split_address(target.server)
    name = reverse_host_name()  # smtplib's own lookup has no timeout
    server = (
        smtplib.SMTP_SSL(host, int(port), name, timeout=timeout, context=default_context())
        if target.security == "tls"
        else smtplib.SMTP(host, int(port), name, timeout=timeout)
    )
    if "." not in name and server.sock is not None:  # EHLO needs a full name or an address
        address = server.sock.getsockname()[0]
        server.local_hostname = f"[IPv6:{address}]" if ":" in address else f"[{address}]"
    return server


def _log_in(server: smtplib.SMTP, user: str, password: str) -> None:
    if (user + password).isascii():
        server.login(user, password)
        return
    # smtplib encodes credentials as ASCII, whereas PLAIN specifies UTF-8 (RFC 4616).
    server.ehlo_or_helo_if_needed()
    credentials = b64encode(f"\0{user}\0{password}".encode()).decode()
    code, text = server.docmd("AUTH", f"PLAIN {credentials}")
    if code != _AUTHENTICATED:
        raise smtplib.SMTPAuthenticationError(code, text)
