"""Plugins and tools for the test run itself: scheduling, time limits, shared builds and mutants."""
