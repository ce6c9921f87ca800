"""How commands describe pools, sites, seats, products, queues and usage statements."""
