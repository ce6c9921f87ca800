"""Stored files and peer messages are compatible with those of each release."""
