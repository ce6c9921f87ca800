"""The `licraft` command: each command is in the file of its name.

`main` lists them and turns failures into messages and exit statuses. `common` has the code that
commands share. Commands are thin: `licraft.client` asks the pool, `licraft.licensing` makes codes.
"""
