"""What `licraft machine-id` and `python -m licraft.client machine-id` do."""

from __future__ import annotations

import sys
from datetime import date

from licraft.client.local.local_codes import (
    LicenseSearch,
    LocalGrant,
    LocalTerms,
    is_for_this_machine,
    parse_code,
)
from licraft.client.local.local_errors import build_not_licensed
from licraft.client.proofs.license_terms import ANY_TERMS
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.errors import InvalidRequest
from licraft.offline import machine_id
from licraft.offline.license_files import list_path, list_sources
from licraft.util.plurals import format_count
from licraft.util.text_input import to_safe_line

CHECK_HELP = (
    "Report whether an application could run here under the licenses in FILE, which may be a "
    "directory. Without FILE, check the installed licenses."
)
VENDOR_KEY_HELP = "With --check, verify the signatures with the vendor's public key (vendor.pub)."
_NOT_LICENSED = 1
_BAD_FILE = 2


def print_machine_id() -> int:
    """Print this machine's ID, and warn if it is weak."""
    id = machine_id.read_machine_id()
    sys.stdout.write(f"{id}\n")
    if weakness := machine_id.find_weakness(id):
        sys.stderr.write(f"warning: {weakness}\n")
    return 0


class _AnyVendor:
    """Accepts each code as signed by the key that it names."""

    def __init__(self) -> None:
        self.refusals: dict[str, date] = {}

    def find_signer(self, text: str) -> str | None:
        code = parse_code(text)
        return None if code is None else code.terms.vendor or "unknown"

    def has_key(self, fingerprint: str) -> bool:
        return True


def check_license_file(path: str, vendor_key: str | None = None) -> int:
    """Print the local codes and an application's verdict for each feature. Return the exit status.

    An empty `path` stands for the installed licenses. This starts no trial.
    """
    try:
        keys = _AnyVendor() if vendor_key is None else LicenseProofVerifier(vendor_key)
    except InvalidRequest as error:
        sys.stderr.write(f"{error}\n")
        return _BAD_FILE
    sources = list_path(path) if path else list_sources(None)
    search = LicenseSearch(sources, keys, ANY_TERMS, is_dry_run=True)
    codes = search.list_terms()
    if not codes:
        sys.stderr.write(f"{build_not_licensed(['this machine'], search.list_problems([]))}\n")
        return _BAD_FILE
    lines = [_describe_code(terms) for terms in codes]
    status = _NOT_LICENSED
    for feature in sorted({terms.feature for terms in codes}):
        if grant := search.find(feature, 1):
            lines.append(_describe_grant(grant))
            status = 0
        else:
            problems = (p for p in search.list_problems([feature]) if p.cause != "other_feature")
            lines.append(str(build_not_licensed([feature], problems)))
    if status == 0 and vendor_key is None:
        lines.append("Signatures were not verified: that needs --vendor-key.")
    sys.stdout.writelines(f"{to_safe_line(line)}\n" for line in lines)
    return status


def _describe_code(terms: LocalTerms) -> str:
    facts = [f"{terms.trial_days}-day trial"] if terms.trial_days else []
    if terms.machine:
        facts.append(f"for {'this' if is_for_this_machine(terms.machine) else 'another'} machine")
    if terms.starts:
        facts.append(f"first day {terms.starts}")
    if terms.expires or not terms.trial_days:
        facts.append(f"last day {terms.expires}" if terms.expires else "no expiry")
    return f"{terms.feature} ({terms.id}): {', '.join(facts)}"


def _describe_grant(grant: LocalGrant) -> str:
    text = f"{grant.terms.feature} runs under the {grant.model} license {grant.terms.id}"
    if grant.days_left is None:
        return text
    return f"{text}, with {format_count(grant.days_left, 'day')} left (until {grant.last_day})"
