"""A site's side of the connection. Start reading at `link`, then `planner` and `planning`."""
