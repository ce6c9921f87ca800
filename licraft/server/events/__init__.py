"""The pool's events, for watchers: one stream on each server.

`stream` keeps the latest events, `exchange` brings those of the other servers, `denials` finds out
which refusals were denials. It may import the floors below. Begin reading at `stream.Events`.
"""
