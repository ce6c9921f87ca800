"""`licraft site`: connect pools, so that a site leases its seats from a parent pool."""
