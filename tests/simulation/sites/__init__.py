"""The simulation of a parent pool and its sites: `make simulate ARGS="--scenario sites"`."""
