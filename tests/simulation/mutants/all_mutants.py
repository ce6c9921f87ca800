"""All mutants of the pool simulation. `make simulate ARGS=--planted` lists them."""

from simulation.mutants.client_mutations import CLIENT_MUTANTS, TABLE_MUTANTS
from simulation.mutants.mutation import Mutation
from simulation.mutants.mutations import SERVER_MUTANTS
from simulation.mutants.site_mutations import SITE_MUTANTS
from simulation.mutants.token_mutations import TOKEN_MUTANTS

MUTATIONS = [*SERVER_MUTANTS, *TABLE_MUTANTS, *CLIENT_MUTANTS, *SITE_MUTANTS, *TOKEN_MUTANTS]


def table() -> str:
    """Return a line for each mutant, with the seeds and the scenario that must kill it."""
    rows = [("The product without its rule", "Noticed within")]
    rows += [(mutation.name, _killed_by(mutation)) for mutation in MUTATIONS]
    width = max(len(name) for name, _ in rows)
    return "\n".join(f"{name:<{width}}  {noticed}" for name, noticed in rows)


def _killed_by(mutation: Mutation) -> str:
    seeds = f"{mutation.seeds} seeds" if mutation.seeds else ""
    return ", ".join(filter(None, (seeds, mutation.scenario and "its scenario")))
