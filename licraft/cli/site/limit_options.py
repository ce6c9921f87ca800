"""The options `--floor`, `--cap` and `--lease`, each for one feature or for all."""

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import click
from msgspec.structs import replace

from licraft.core.site_records.sites import MAX_LEASE_S, MIN_LEASE_S
from licraft.schema.features import FeatureView
from licraft.schema.fields import MAX_COUNT
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.util.value_parsing import parse_count, parse_duration

type LimitChanges = dict[str, dict[str, int | None]]
"""New values by feature and name of the limit. The feature "" stands for the site's defaults."""

_RESET = "default"
_OPTIONS = {
    "floor": ("N", "Seats that the site keeps even if they are unused; default: 0."),
    "cap": ("N", "The most seats that the site may lease; default: no limit."),
    "lease": ("TIME", "How long the site can work without its parent; default: 72h."),
}


def limit_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the three options to a command, which receives them as `changes`."""

    @functools.wraps(command)
    def with_changes(*args: Any, **options: Any) -> None:
        changes: LimitChanges = {}
        for limit in _OPTIONS:
            for text in options.pop(limit):
                feature, value = _parse_limit(limit, text)
                if changes.setdefault(feature, {}).setdefault(limit, value) != value:
                    what = feature or "all features"
                    raise click.UsageError(f"--{limit} is given twice for {what}")
        command(*args, changes=changes, **options)

    wrapped: Callable[..., None] = with_changes
    for limit, (metavar, text) in reversed(_OPTIONS.items()):
        add = click.option(f"--{limit}", metavar=f"[FEATURE=]{metavar}", multiple=True, help=text)
        wrapped = add(wrapped)
    return wrapped


def _parse_limit(limit: str, text: str) -> tuple[str, int | None]:
    feature, equals, value = (part.strip() for part in text.rpartition("="))
    try:
        if equals and (not feature or "=" in feature):
            raise ValueError(f"one feature and its value (repeat --{limit} for more)")
        if value == _RESET:
            return feature, None
        if limit == "lease":
            return feature, round(parse_duration(value, MIN_LEASE_S, MAX_LEASE_S))
        return feature, parse_count(value, 0, MAX_COUNT)
    except ValueError as error:
        message = f"{text!r}: expected {error}, or `{_RESET}`"
        raise click.BadParameter(message, param_hint=f"'--{limit}'") from None


def apply_changes(changes: LimitChanges, current: Mapping[str, SiteLimitsBody]) -> SiteSettings:
    """Build the request that changes the named limits, and keeps the `current` others."""
    new = {
        feature: replace(current.get(feature, SiteLimitsBody()), **values)
        for feature, values in changes.items()
    }
    return SiteSettings(new.pop("", None), new)


def find_ineffective_limits(
    changes: LimitChanges, limits: Mapping[str, SiteLimitsBody], features: Sequence[FeatureView]
) -> Iterator[str]:
    """Yield a warning for each change that will not do what it says. `limits` are the new ones."""
    known = {each.feature: each for each in features if each.servers}
    products = {each.name: each.paid_with for f in features for each in f.products or ()}
    for name in sorted(changes.keys() - known.keys() - {""}):
        if name in products and name in limits:
            yield f"{name} is paid with {products[name]}, so set the limits of {products[name]}"
        elif name in limits:
            yield f"the pool has no feature {name}: its limits apply once it is licensed"
    defaults = limits.get("", SiteLimitsBody())
    for name in sorted((limits.keys() | known.keys() if "" in changes else changes.keys()) - {""}):
        own = limits.get(name, SiteLimitsBody())
        floor = defaults.floor if own.floor is None else own.floor
        cap = defaults.cap if own.cap is None else own.cap
        if own.floor and cap is not None and own.floor > cap:
            yield f"{name}: the cap {cap} for all features lowers the floor {own.floor}"
        elif floor and cap is None and name in known and floor >= known[name].deployed:
            yield f"{name}: with a floor of {floor}, the site can keep all of the pool's seats"
