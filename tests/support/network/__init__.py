"""Sockets, TLS connections, and links that a test can delay or cut."""
