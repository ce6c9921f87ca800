"""Stands in for `licraft`, and lets `fork_server` run the command. It imports as little as it can.

Usage: fork_client.py SOCKET ARGUMENTS...
"""

import _signal
import _socket
import marshal
import os
import struct
import sys


def main(address, *arguments):
    umask = os.umask(0)
    descriptors = struct.pack("4i", 0, 1, 2, os.open("/proc/self/ns/net", os.O_RDONLY))
    request = marshal.dumps((arguments, dict(os.environ), os.getcwd(), umask))
    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    server.connect(address)
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, descriptors)])
    pid = int(server.recv(32))
    for number in (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP):
        _signal.signal(number, lambda number, _: os.kill(pid, number))
    status = int(server.recv(32))
    if status < 0:
        if -status != _signal.SIGKILL:
            _signal.signal(-status, _signal.SIG_DFL)
        os.kill(os.getpid(), -status)
    os._exit(status)


if __name__ == "__main__":
    main(*sys.argv[1:])
