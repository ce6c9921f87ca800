"""The parts of `licraft top`, which shows a pool on a terminal as it changes.

`seen` has the last known state of the pool, and `watching` updates it. `view` has the user's
choices, made by keys. `picture` makes lines of both, and `terminal` brings them to the screen.
`seen`, `view` and `picture` are plain values and functions.
"""
