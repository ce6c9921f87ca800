"""Reconstruction of checkouts, licensed seats, prices and outages from events."""
