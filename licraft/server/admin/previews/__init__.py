"""Previews and results of the changes to seats, the queue, named users and servers."""
