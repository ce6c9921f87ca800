"""Backups: their two formats, and the commands that write, verify, restore and delete them."""
