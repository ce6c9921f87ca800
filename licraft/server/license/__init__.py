"""This server's license files: installing them, and the expiry of their codes.

Begin reading at `license_keeper`. `license_copy` reads and writes the files, `expiry` warns before
codes expire and ends the checkouts of features that have expired. `proof` shows programs that this
server belongs to the pool that their vendor has licensed.
"""
