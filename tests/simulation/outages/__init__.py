"""Availability: real clients through outages of whole pools, with random seat settings."""
