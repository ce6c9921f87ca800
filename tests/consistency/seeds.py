"""The configuration that each seed stands for."""

import random

from consistency import busy_generator as busy
from consistency import vocabulary as v
from consistency.generator import (
    SITE_TRAITS,
    TRAITS,
    Configuration,
    Generator,
    SiteGenerator,
    choose_traits,
)

FIRST_BUSY_SEED = 400_000
"""From here on, three of four seeds are busy pools. Tests rely on the meaning of smaller seeds."""
FIRST_HISTORY_SEED = 1_000_000
"""From here on, a single pool ends quiet, and in every fifth seed sells withdrawn terms again."""


def is_busy(seed):
    return seed >= FIRST_BUSY_SEED and seed // 2 % 4 > 0  # `Run` treats even seeds differently.


def make_generator(seed):
    source = random.Random(seed)
    if is_busy(seed):
        return busy.BusyGenerator(source, busy.choose_busy_traits(source, busy.THEMES, TRAITS))
    return Generator(source, choose_traits(source, seed))


def _make_history_generator(seed):
    source = random.Random(f"history {seed}")
    return busy.HistoryGenerator(
        source, busy.choose_busy_traits(source, busy.HISTORY_THEMES, TRAITS)
    )


def generate(seed):
    """Return the configuration of a single pool."""
    has_history = seed >= FIRST_HISTORY_SEED and seed % 5 == 0
    generator = _make_history_generator(seed) if has_history else make_generator(seed)
    operations = [v.InstallLicense(0, generator.make_license()), generator.install_policy()]
    operations += [generator.make_operation() for _ in range(generator.operation_count)]
    servers = generator.pick(1, 3, 3)
    if servers > 1 and seed >= FIRST_BUSY_SEED and generator.random.random() < 0.25:
        position = generator.random.randint(len(operations) // 2, len(operations))
        operations.insert(position, v.StartLastServer(0))
    ending = {"serves_everyone": is_busy(seed), "ends_quiet": seed >= FIRST_HISTORY_SEED}
    return Configuration(seed, servers, tuple(operations), **ending)


def _make_site_generator(seed):
    source = random.Random(f"sites {seed}")
    if is_busy(seed):
        traits = busy.choose_busy_traits(source, busy.SITE_THEMES, TRAITS)
        traits |= {each for each in SITE_TRAITS if source.random() < 0.15}
        return busy.BusySiteGenerator(source, traits)
    traits = choose_traits(source, seed)
    return SiteGenerator(source, traits | {each for each in SITE_TRAITS if source.random() < 0.4})


def generate_with_sites(seed):
    """Return the configuration of a parent and two sites. In one of eight, a pool has 3 servers."""
    generator = _make_site_generator(seed)
    operations = [v.InstallLicense(0, generator.make_license()), generator.install_policy()]
    operations += [generator.set_limits(name) for name in v.SITES]
    operations += [generator.make_operation() for _ in range(generator.operation_count)]
    servers, *others = generator.servers.values()
    if servers > 1 and seed >= FIRST_BUSY_SEED and generator.pick(True, False):
        operations.append(v.StartLastServer(0))
    return Configuration(
        seed, servers, tuple(operations), site_servers=tuple(others), serves_everyone=is_busy(seed)
    )
