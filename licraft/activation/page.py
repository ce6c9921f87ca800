"""The customer's page. It needs no account or script, and the key is only ever in a form's body."""

from base64 import b64encode
from dataclasses import dataclass
from datetime import date
from hashlib import sha256
from html import escape

from licraft.activation.store import Activation, Sale
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

_STYLE = """
:root { color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif; }
main { max-width: 36rem; margin: 2rem auto; padding: 0 1rem; overflow-wrap: anywhere; }
label, small { display: block; }
input, button { box-sizing: border-box; padding: .5rem .75rem; font: inherit; }
input { width: 100%; margin: .25rem 0 .75rem; font-family: ui-monospace, monospace; }
ul { padding: 0; }
li { display: flex; justify-content: space-between; align-items: center; gap: 1rem;
     padding: .75rem 0; border-top: 1px solid #8886; }
li button { flex: none; }
[role=status] { padding: .5rem .75rem; border-left: 4px solid #2a7; background: #2a72; }
[role=alert] { padding: .5rem .75rem; border-left: 4px solid #c33; background: #c332; }
"""
SECURITY_POLICY = (
    f"default-src 'none'; style-src 'sha256-{b64encode(sha256(_STYLE.encode()).digest()).decode()}'"
    "; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Your activated machines</title>
<style>{style}</style>
<main><h1>Your activated machines</h1>{alert}<form method="post">{form}</form></main>
</html>
"""


def render_key_form(key: str = "", alert: str = "") -> str:
    """Return the page that asks for a key."""
    form = (
        '<label for="key">Activation key</label><input id="key" name="key" required autofocus '
        f'autocomplete="off" spellcheck="false" value="{escape(key)}">'
        "<button>Show the machines</button>"
    )
    return _render(form, alert)


@dataclass(frozen=True, slots=True)
class KeyStatus:
    """What the page shows about a key."""

    key: str
    sale: Sale
    machines: list[Activation]
    moves_left: int
    is_expired: bool

    @property
    def can_release(self) -> bool:
        """Whether the page offers to release a machine."""
        return self.moves_left > 0 and not self.sale.is_canceled


def render_machines(status: KeyStatus, released: Activation | None, alert: str = "") -> str:
    """Return the page that lists a key's machines, and names the one that was just `released`."""
    sale = status.sale
    end = f"until {date.fromordinal(sale.last_day)}" if sale.last_day else "with no expiry date"
    terms = "canceled" if sale.is_canceled else f"{format_count(sale.machines, 'machine')} {end}"
    rows = "".join(_render_row(each, status.can_release) for each in status.machines)
    form = f'<p role="status">Released {_describe(released)}</p>' if released else ""
    form += (
        f"{_render_key(status)}<p><b>{escape(sale.product)}</b>: {terms}. "
        f"{len(status.machines)} in use.</p><p>{_describe_next_step(status)}</p><ul>{rows}</ul>"
    )
    return _render(form, alert)


def render_confirmation(status: KeyStatus, machine: Activation) -> str:
    """Return the page that asks before a release.

    Only this page has a button that releases, so a double tap cannot release a second machine.
    """
    form = (
        f"{_render_key(status)}<h2>Release this machine?</h2><p>{_describe(machine)}</p>"
        f"<p>{escape(status.sale.product)} will stop working on it. {_describe_moves(status)}</p>"
        f'<button>Cancel</button> <button name="release" value="{escape(machine.id)}">'
        f"Release <bdi>{_name(machine)}</bdi></button>"
    )
    return _render(form, "")


def _describe_next_step(status: KeyStatus) -> str:
    if status.sale.is_canceled:
        return (
            "This key no longer works. Buy a new key, or contact the vendor if this is a mistake."
        )
    if status.is_expired:
        return "This key has expired. Renew it with the vendor, and then start the application."
    if len(status.machines) < status.sale.machines:
        step = "To use the key on another machine, enter it in the application there."
    elif status.can_release:
        step = "To use the key on another machine, first release one of these."
    else:
        step = "To use the key on another machine, ask the vendor to release one of these."
    return f"{step} {_describe_moves(status)}"


def _describe_moves(status: KeyStatus) -> str:
    return (
        f"This key has {format_count(status.moves_left, 'release')} left. Each counts for a year."
    )


def _render_key(status: KeyStatus) -> str:
    return f'<input type="hidden" name="key" value="{escape(status.key)}">'


def _render_row(machine: Activation, can_release: bool) -> str:
    button = (
        f'<button name="choose" value="{escape(machine.id)}" '
        f'aria-label="Release {_name(machine)}, ID {escape(machine.id)}">Release…</button>'
    )
    return f"<li><span>{_describe(machine)}</span>{button if can_release else ''}</li>"


def _name(machine: Activation) -> str:
    return escape(machine.host) or "unnamed machine"


def _describe(machine: Activation) -> str:
    """Name a machine, with details that distinguish it from others of the same name."""
    since, seen = (
        format_timestamp(time_s)[:16].replace("T", " ")
        for time_s in (machine.since_s, max(machine.since_s, machine.renewed_s))
    )
    return (
        f"<b><bdi>{_name(machine)}</bdi></b><small>Activated {since} UTC</small>"
        f"<small>Last seen {seen} UTC</small><small>ID {escape(machine.id)}</small>"
    )


def _render(form: str, alert: str) -> str:
    alert = alert and f'<p role="alert">{escape(alert[0].upper() + alert[1:])}.</p>'
    return _PAGE.format(style=_STYLE, alert=alert, form=form)
