"""The pool's replicated state machine: state, commands and side-effect-free rules.

No code in this package reads a clock, a random number, a file or a socket, writes a log message or
starts a thread. All servers that apply the same committed commands therefore have the same state,
byte for byte.

Start with `log.commands`, which lists every possible state change, and `apply`, which dispatches
each command to its rule in `rules/`. A seat is never granted twice because seats are only ever
moved: `seats.allocation_table.FeatureSeats` keeps their total constant.
`docs/internals/protocol.rst` and `docs/internals/protocol-extensions.rst` explain the design.

The directories build on each other in this order: `licenses`, `seats`, `site_records`, `pool`,
`log`, `counting`, `rules`. The modules beside them are small value types, or apply and encode the
log.
"""
