"""Rendering of a usage report as CSV, as HTML with charts, and for the web UI."""
