"""The pages of documentation, tried: every command, program and file, in the order of the page.

`README.rst` and each page in `docs/` is one test. It runs in an empty folder (the README in a
copy of the tree), with `licraft` on the PATH and no variables of licraft. What a page may hold:

`.. code-block:: console`
    A line that begins with `$ ` is a command; it goes on below after a trailing backslash. The
    lines below it are what it prints: `...` in a line is any text, `...` alone is any number of
    lines. A command without output has only to succeed; `# exits with 1` behind it says how else
    it ends. `cd` and `export` last until the end of the page.

Commands that stay in the foreground
    `licraft run`, `licraft demo`, `make demo` and `licraft checkout` are left running, and the
    next command begins when they are ready. The sentence "Press Ctrl-C in the terminal of
    ``licraft demo``" ends that one; "Press Ctrl-C" without a command ends the newest.

What looks at the pool
    `licraft status`, `servers`, `features`, `authorizations` and the `show` of other commands are
    asked again until they print what the page says, for 20 s: the text tells its reader to wait.

A program or a file
    A `python` block runs by itself, unless the paragraph before it ends with "as ``NAME``:".
    That writes any block but a console to a file; "to ``NAME``:" appends it. Blocks in other
    languages without a name are shown, not run.

`.. not run: REASON`
    A comment before a console block whose commands install something from a package index.

Servers
    10.0.0.11 to 10.0.0.19 stand for the pool's servers. They become addresses of loopback, of the
    same length, in commands and files, and become themselves again in what is printed. Where
    `network` can, it gives each page all ports for itself. Elsewhere pages with a demo wait for
    each other, and are skipped while somebody's own demo has its ports.

Other machines
    `ssh`, `scp`, and on the machines that they reach `systemctl` and `journalctl`, work for any
    name: see `hosts`.

`page` reads a page, `reader` does what it says, `started` ends what it has started, `fork_server`
makes most commands start faster, and `reference` compares the pages for look-up with what exists.
"""
