"""The faults that a simulation injects into servers, machines and the network."""
