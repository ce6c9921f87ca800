"""Mutants that each remove one rule of the protocol, which the simulation must detect."""
