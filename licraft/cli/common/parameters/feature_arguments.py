"""Parsing of FEATURE[=N] command-line arguments, such as `cad=2 sim`."""

import re
from collections.abc import Callable, Sequence

import click
from click.core import ParameterSource

from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.common.parameters.param_types import CountParam, collect_name_value_options
from licraft.errors import ClientError, UnknownFeature


def parse_feature_counts(
    words: Sequence[str], default: int = 1, minimum: int = 1
) -> dict[str, int]:
    """Parse FEATURE[=N] arguments into seat counts by feature.

    A name without a count gets `default`.
    """
    return collect_name_value_options(
        _parse_feature_count(word, default, minimum) for word in words
    )


def _parse_feature_count(word: str, default: int, minimum: int) -> tuple[str, int]:
    name, equals, count = word.rpartition("=")
    if not equals:
        return word, default
    if "=" in name:
        raise click.BadParameter(f"{word!r}: write a space between features, as in cad=2 sim=1")
    try:
        return name.strip(), CountParam(minimum).convert(count, None, None)
    except click.BadParameter as error:
        raise click.BadParameter(error.message, param_hint=f"the count of {name!r}") from None


def validate_alternatives(features: Sequence[str], alternatives: Sequence[str]) -> None:
    """Raise a usage error unless the `--or` options can apply to the FEATURE[=N] arguments."""
    if alternatives and len(features) > 1:
        raise click.UsageError("--or cannot be used with several features at once")
    for name in alternatives:
        if re.fullmatch(".+=[0-9]+", name):
            raise click.UsageError(
                f"--or {name}: give only the name, since all alternatives have the same count"
            )


def call_with_feature_counts[T](
    pool_options: PoolOptions,
    words: Sequence[str],
    count: int,
    callback: Callable[[dict[str, int]], T],
) -> T:
    """Parse the FEATURE[=N] arguments in `words`, and call `callback` with the seat counts.

    Features given without `=N` get `count` seats, the value of `--count`.

    A feature's name may itself contain `=`. A single argument such as `a=b` is first tried as
    FEATURE=N. If that fails and the pool has a feature named `a=b`, the whole argument is used as
    the feature name.
    """
    try:
        wanted = parse_feature_counts(words, count)
        source = click.get_current_context().get_parameter_source("count")
        if source is ParameterSource.COMMANDLINE and all("=" in word for word in words):
            raise click.UsageError("give the count either as FEATURE=N or with --count")
        return callback(wanted)
    except click.UsageError, UnknownFeature:
        if len(words) > 1 or "=" not in words[0] or not _pool_has_feature(pool_options, words[0]):
            raise
    return callback({words[0]: count})


def _pool_has_feature(pool_options: PoolOptions, name: str) -> bool:
    try:
        with pool_options.create_client() as client:
            client.feature(name)
    except ClientError:
        return False
    return True
