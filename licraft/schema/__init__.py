"""The request and response bodies of the HTTP API, shared by clients and servers.

A request with an unknown field is refused; unknown fields in a response are ignored. Durations are
in seconds. Class names appear in the OpenAPI document, so they cannot change. The docstring of
each class and field is its description there. `docs/reference/http.rst` describes the API.
"""
