"""Call the C client from Python, as an example of using a foreign function interface.

Python applications that can install packages should use `licraft.client` instead.
"""

import ctypes
from ctypes import c_char, c_char_p, c_int32, c_int64, c_uint32, c_uint64, c_void_p


class Report(ctypes.Structure):
    """Mirrors `licraft_report` in licraft.h, without the members that are not needed here."""

    _fields_ = [
        ("size", c_uint32),
        ("event", c_int32),
        ("others", c_int64 * 22),
        ("text", c_char * 512),
    ]


licraft = ctypes.CDLL("./liblicraft.so")
licraft.licraft_new.restype = c_void_p
licraft.licraft_set.argtypes = [c_void_p, c_char_p, c_char_p]
licraft.licraft_request.restype = c_void_p
licraft.licraft_request.argtypes = [c_void_p, c_char_p, c_int32, c_char_p, c_int64, c_uint64]
licraft.licraft_held.argtypes = [c_void_p, c_int64, c_void_p]
licraft.licraft_close.argtypes = [c_void_p]

report = Report(size=ctypes.sizeof(Report))
client = licraft.licraft_new()
licraft.licraft_set(client, b"grace", b"3600")
seat = licraft.licraft_request(client, b"cad", 1, None, 10000, 0)
# Call this before each unit of work. In an outage, it pauses for up to `grace` seconds.
if licraft.licraft_held(seat, -1, ctypes.byref(report)):
    print("working with a seat of cad")
else:
    print("no license:", report.text.decode())
licraft.licraft_close(client)
