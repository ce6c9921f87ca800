"""The reference model, cases and mutants of token licensing."""
