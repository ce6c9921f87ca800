"""A harness and Hypothesis strategies for the replicated state machine, without servers."""
