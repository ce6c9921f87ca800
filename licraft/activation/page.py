"""The customer's page. It needs no account or script, and the key is only ever in a form's body."""

from base64 import b64encode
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


def render_machines(
    key: str, sale: Sale, machines: list[Activation], moves_left: int, alert: str = ""
) -> str:
    """Return the page that lists a key's machines."""
    end = f"until {date.fromordinal(sale.last_day)}" if sale.last_day else "with no expiry date"
    terms = "canceled" if sale.is_canceled else f"{format_count(sale.machines, 'machine')} {end}"
    rows = "".join(_render_machine(each, moves_left) for each in machines)
    form = (
        f'<input type="hidden" name="key" value="{escape(key)}">'
        f"<p><b>{escape(sale.product)}</b>: {terms}. {len(machines)} in use.</p><ul>{rows}</ul>"
    )
    if not sale.is_canceled:
        how = "Release a machine to" if len(machines) >= sale.machines else "You can"
        form += (
            f"<p>{how} use the key on another machine. This key has "
            f"{format_count(moves_left, 'release')} left. Each counts for a year.</p>"
        )
    return _render(form, alert)


def _render_machine(machine: Activation, moves_left: int) -> str:
    name = escape(machine.host or machine.id)
    return (
        f"<li><span><bdi>{name}</bdi><small>since {format_timestamp(machine.since_s)[:10]}</small>"
        f'</span><button name="release" value="{escape(machine.id)}" aria-label="Release {name}"'
        f"{'' if moves_left else ' disabled'}>Release</button></li>"
    )


def _render(form: str, alert: str) -> str:
    alert = alert and f'<p role="alert">{escape(alert[0].upper() + alert[1:])}.</p>'
    return _PAGE.format(style=_STYLE, alert=alert, form=form)
