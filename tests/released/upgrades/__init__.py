"""Rolling upgrades of real pools and sites while they hold seats."""
