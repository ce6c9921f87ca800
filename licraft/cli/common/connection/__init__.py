"""The settings and the lightweight HTTP clients with which a command reaches a pool."""
