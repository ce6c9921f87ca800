"""The table of what happens to an activation key after its sale, in virtual time.

`.ci/run` plays all of it.
"""
