"""The table of what happens to an activation key after its sale, in virtual time.

`.ci/run` plays a fifth of it, and `make soak` the rest.
"""
