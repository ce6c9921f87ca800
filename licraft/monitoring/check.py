"""A released import path for the HTTP bodies in `licraft.schema.checkout_dry_run`."""

from licraft.schema.checkout_dry_run import Check, Quote

__all__ = ["Check", "Quote"]
