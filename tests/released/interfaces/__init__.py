"""The released commands, configuration, HTTP API and Python API still work."""
