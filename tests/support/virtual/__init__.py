"""Pools, sites and clients that run in one process, in virtual time."""
