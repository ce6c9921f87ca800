"""Runs a short-lived command in a new interpreter, to see which modules it imports."""

import os
import subprocess
import sys

CONNECTED = "(connected)"
"""Appears in a command's messages once for each connection that it opens."""


def run(pool, *arguments, alone_s=600.0, project=""):
    """The exit status of `licraft` with these arguments, and the modules that it has loaded."""
    variables = {"LICRAFT_SERVERS": ",".join(pool.urls), "LICRAFT_PROJECT": project}
    status, modules, _ = run_with_variables(variables, *arguments, alone_s=alone_s)
    return status, modules


def run_with_variables(variables, *arguments, alone_s=600.0):
    """Like `run`, but also return the command's messages."""
    text = (
        "import sys\nfrom licraft.cli.main import cli\n"
        "from licraft.cli.common.connection import fast_http\nfrom licraft.cli.exec import seats\n"
        # However busy this machine is.
        f"seats.HANDOFF_AFTER_S = {alone_s}\nfast_http.CONNECT_TIMEOUT_S = 10.0\n"
        "fast_http.MAX_IDLE_S = fast_http.RESEND_AFTER_S = 10.0\n"
        "sys.addaudithook(lambda event, _: event == 'socket.connect'"
        f" and print({CONNECTED!r}, file=sys.stderr))\n"
        f"try:\n    cli.main({list(arguments)!r})\n"
        "except SystemExit as end:\n    status = end.code\n"
        "print(status, *sys.modules, file=sys.stderr)"
    )
    done = subprocess.run(
        [sys.executable, "-c", text],
        env={"XDG_CONFIG_HOME": os.environ["XDG_CONFIG_HOME"], **variables},
        check=True,
        capture_output=True,
        text=True,
    )
    status, *modules = done.stderr.splitlines()[-1].split()
    return int(status), set(modules), done.stderr
