"""Vendor keys, license codes and license files: made, signed, read and verified.

License servers and vendors use the same code, without a server or a network.
`paste` finds the codes in mails, `mending` the character that was mistyped. `register` keeps a
vendor's `sales` in a `sheet`. `licraft.vendor` is the public door of this room. Begin reading at
`codes.read_code`.
"""
