"""Modules that change a real server's behavior when a test starts the server with them."""
