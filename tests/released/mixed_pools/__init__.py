"""Pools in which released and current servers run together."""
