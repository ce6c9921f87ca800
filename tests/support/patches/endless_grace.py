"""Like `short_grace`, but the server waits forever for files that look incomplete."""

from support.patches import short_grace


def install():
    short_grace.install(86_400.0)
