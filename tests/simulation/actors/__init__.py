"""The simulated clients, batch jobs and administrator that use a pool."""
