"""The signed fields that select a license model, and the rules for combining them.

A code with `machine` or `trial_days` is a *local* license, which an application reads itself. The
other fields are for pools. `docs/sell/license-models.rst` describes the models for vendors.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import asdict

from licraft.core.licenses.license import OVERDRAFT, LicenseCode
from licraft.errors import LicenseError, TextError
from licraft.licensing.quoting import shown
from licraft.offline.machine_id import is_one_machine, parse_machine_id
from licraft.schema.licenses import CodeView
from licraft.util.plurals import format_count
from licraft.util.value_parsing import format_duration, parse_count, parse_duration

MODEL_FIELDS = ("uncounted", "named_users", "reassign_after", "machine", "trial_days")
"""The signed fields that select a license model other than floating seats."""
MAX_TRIAL_DAYS = 365
MAX_REASSIGN_S = 365 * 86_400
POOL_FIELDS = ("pool", "pool_key", "max_ttl", "no_write_off", "named_users", "uncounted")
"""The signed fields that a local license cannot have."""


def normalize_machine(machine: object) -> str:
    """Convert a typed or pasted machine ID to its signed form. Raises LicenseError."""
    try:
        return parse_machine_id(str(machine))
    except TextError as error:
        raise LicenseError(f"`machine` is {shown(machine)}: {error}") from None


def parse_trial_days(value: object) -> int:
    """Parse the length of a trial, such as `14`, `14d` or `2w`, into days. Raises ValueError."""
    with suppress(ValueError):
        if not str(value).strip()[-1:].isalpha():
            return parse_count(value, 1, MAX_TRIAL_DAYS)
        days, rest = divmod(parse_duration(value, 86_400, MAX_TRIAL_DAYS * 86_400), 86_400)
        if not rest:
            return int(days)
    raise ValueError(f"whole days from 1 to {MAX_TRIAL_DAYS}, such as 14d or 2w")


def build_model_fields(count: int | None, **given: Any) -> dict[str, Any]:
    """Return the model's part of a payload, from those arguments of `make_code`."""
    fields = {name: value for name, value in given.items() if value is not None}
    if "machine" in fields:
        fields["machine"] = normalize_machine(fields["machine"])
        if not is_one_machine(fields["machine"]):
            raise LicenseError(
                f"the machine ID {fields['machine']} has more identifiers of one kind than a "
                "machine has, so it would license several machines: ask for the output of "
                "`licraft machine-id` on each"
            )
    if count is None and ("machine" in fields or "trial_days" in fields):
        fields.pop("uncounted", None)  # A local license without a count has no limit anyway.
    elif count is None and "named_users" in fields:
        fields["uncounted"] = True
    return {name: value for name, value in fields.items() if value is not False}


def check_model_fields(payload: Mapping[str, Any]) -> None:
    """Raise LicenseError if the model of a code contradicts its other signed fields."""
    used = {name for name, value in payload.items() if value is not None and value is not False}
    models = [name for name in MODEL_FIELDS if name in used]
    if models and "paid_with" in used:
        raise LicenseError(
            f"a price code cannot have `{models[0]}`: it only says what a feature costs in a "
            "pool, and the code of the counted feature sets the license model"
        )
    if "reassign_after" in used and "named_users" not in used:
        raise LicenseError("`reassign_after` needs `named_users`, whose places it applies to")
    if "uncounted" in used and "count" in used:
        raise LicenseError("a code cannot have both `uncounted` and `count`: leave one out")
    has_overdraft = OVERDRAFT in payload["options"]
    if used & {"machine", "trial_days"}:
        for_pools = [name for name in POOL_FIELDS if name in used]
        if name := next(iter(for_pools), OVERDRAFT if has_overdraft else ""):
            raise LicenseError(
                f"a {'trial' if 'trial_days' in used else 'node-locked'} code cannot have "
                f"`{name}`, which applies only in a pool: the application reads this code itself, "
                "without a server"
            )
    elif "uncounted" in used and has_overdraft:
        raise LicenseError(
            f"an uncounted code cannot have the option `{OVERDRAFT}`: it has no count to exceed"
        )
    if (
        "machine" in used
        and (standard := normalize_machine(payload["machine"])) != payload["machine"]
    ):
        raise LicenseError(f"`machine` is not in its standard form, {standard}")


def is_same_trial(first: LicenseCode, other: LicenseCode) -> bool:
    """Return whether two codes are one trial for two features, for which they share an ID."""
    are_trials = first.trial_days is not None and other.trial_days is not None
    return are_trials and first.id == other.id and first.feature != other.feature


def model_terms(code: LicenseCode) -> dict[str, Any]:
    """Return the arguments of `make_code` that give a new code the model of `code`."""
    return {
        "uncounted": code.is_uncounted,
        "named_users": code.named_users or None,
        "reassign_after": code.reassign_after,
        "machine": code.machine,
        "trial_days": code.trial_days,
    }


def model_fields(code: LicenseCode) -> dict[str, Any]:
    """Return the fields that describe a code's model in JSON output; none for floating seats.

    They include a `count` of 0 if there is no limit on seats.
    """
    fields = {name: value for name, value in model_terms(code).items() if value}
    if code.named_users:
        fields["reassign_after"] = code.reassign_s
    return {**fields, "count": 0} if code.is_uncounted else fields


def format_model(code: LicenseCode | CodeView | Mapping[str, Any]) -> str:
    """Format a code's model, as in `14-day trial`. Return "" for a code that anyone may use.

    A mapping holds the code's `model_fields`.
    """
    if isinstance(code, LicenseCode):
        code = model_fields(code)
    fields = asdict(code) if isinstance(code, CodeView) else code
    if users := fields.get("named_users"):
        wait_s = fields["reassign_after"]
        wait = f"after {format_duration(wait_s)}" if wait_s else "at any time"
        return f"{format_count(users, 'named user')}, reassignable {wait}"
    parts = [
        fields.get("trial_days") and f"{fields['trial_days']}-day trial",
        fields.get("machine") and f"node-locked to {fields['machine']}",
    ]
    return ", ".join(part for part in parts if part)


def shown_count(code: LicenseCode) -> int | str | None:
    """Return a code's seats for a table or a message: `uncounted`, or None for a price code."""
    return "uncounted" if code.is_uncounted else code.count or None


def explain_local_code(code: LicenseCode) -> str:
    """Explain why a pool cannot use a node-locked or trial code."""
    return (
        f"the code {code.id} is a {'trial' if code.trial_days else 'node-locked'} license for "
        f"{code.feature}, which a pool cannot use: the application reads it itself. Save it in a "
        "file on the application's machine, and set LICRAFT_LICENSE to that file's path"
    )
